#define _DEFAULT_SOURCE /* realpath */
#include "files.h"

#include <fcntl.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

bool join_path(char path[LONGEST_PATH], const char *folder, const char *name) {
    return snprintf(path, LONGEST_PATH, "%s/%s", folder, name) < LONGEST_PATH;
}

bool sync_parent(const char *path) {
    char copy[LONGEST_PATH];
    snprintf(copy, sizeof copy, "%s", path);
    const int folder = open(dirname(copy), O_RDONLY | O_DIRECTORY);
    if (folder < 0) {
        return false;
    }
    const bool synced = fsync(folder) == 0;
    close(folder);
    return synced;
}

static bool write_file(const char *path, struct slice content, bool durable) {
    FILE *file = fopen(path, "wb");
    if (file == NULL) {
        return false;
    }
    const bool whole = fwrite(content.at, 1, content.length, file) == content.length && fflush(file) == 0 &&
                       (!durable || fsync(fileno(file)) == 0);
    return fclose(file) == 0 && whole;
}

bool replace_file(const char *path, struct slice content) {
    char resolved[LONGEST_PATH], temporary[LONGEST_PATH];
    struct stat old;
    const bool exists = stat(path, &old) == 0;
    if (exists && !S_ISREG(old.st_mode)) {
        return write_file(path, content, false); /* a pipe or a device must not be replaced by a file */
    }
    const char *target = realpath(path, resolved) != NULL ? resolved : path; /* a symbolic link stays a link */
    if (snprintf(temporary, sizeof temporary, "%s.new", target) >= LONGEST_PATH) {
        return false;
    }
    if (!write_file(temporary, content, true) || (exists && chmod(temporary, old.st_mode & ACCESSPERMS) != 0) ||
        rename(temporary, target) != 0) {
        unlink(temporary);
        return false;
    }
    return sync_parent(target);
}
