/* Reads the client's own certificate. */
#ifndef CERTIFICATE_H
#define CERTIFICATE_H

#include <stdbool.h>

/* Whether the certificate in this PEM file belongs to a pool of devices, and not to a named silo. */
bool is_pool_certificate(const char *path);

/* Returns NULL, or why the server would reject the certificate now. */
const char *find_certificate_fault(const char *path);

#endif
