#include "certificate.h"

#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <string.h>

static X509 *read_certificate(const char *path) {
    FILE *file = path != NULL ? fopen(path, "r") : NULL;
    if (file == NULL) {
        return NULL;
    }
    X509 *certificate = PEM_read_X509(file, NULL, NULL, NULL);
    fclose(file);
    return certificate;
}

static bool is_pool_uri(const ASN1_IA5STRING *uri) {
    char text[512], first;
    snprintf(text, sizeof text, "%.*s", ASN1_STRING_length(uri), (const char *)ASN1_STRING_get0_data(uri));
    return sscanf(text, "spiffe://%*[^/]/pool/%c", &first) == 1;
}

bool is_pool_certificate(const char *path) {
    X509 *certificate = read_certificate(path);
    if (certificate == NULL) {
        return false;
    }
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    bool found = false;
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        found = found || (name->type == GEN_URI && is_pool_uri(name->d.uniformResourceIdentifier));
    }
    GENERAL_NAMES_free(names);
    X509_free(certificate);
    return found;
}

const char *find_certificate_fault(const char *path) {
    X509 *certificate = read_certificate(path);
    const char *fault = NULL;
    if (certificate == NULL) {
        return "the pool's certificate cannot be read; check tls.crt";
    }
    if (X509_cmp_current_time(X509_get0_notAfter(certificate)) < 0) {
        fault = "the pool's certificate has expired; install the renewed tls.crt, or correct the clock";
    } else if (X509_cmp_current_time(X509_get0_notBefore(certificate)) > 0) {
        fault = "the pool's certificate is not yet valid; check the clock";
    }
    X509_free(certificate);
    return fault;
}
