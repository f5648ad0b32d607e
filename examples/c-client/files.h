/* Writes files so that a power cut or a full disk leaves either the old content or the new content. */
#ifndef FILES_H
#define FILES_H

#include "protobuf.h"

enum { LONGEST_PATH = 4096 };

/* Writes "folder/name" to `path`. Returns false if that is too long. */
bool join_path(char path[LONGEST_PATH], const char *folder, const char *name);

/* Returns true once the content is on the disk. The file's folder has to be writable. */
bool replace_file(const char *path, struct slice content);

/* Makes the entry of a file or folder in its parent folder durable. */
bool sync_parent(const char *path);

#endif
