#define _DEFAULT_SOURCE /* flock */
#include "state.h"

#include "files.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

static const char counts_file[] = "participations";
static const char marker_file[] = "initialized"; /* tells a lost file of counts from a first start */
static const char rest_file[] = "rest";

static bool save_counts(struct state *state) {
    char path[LONGEST_PATH];
    uint8_t *const bytes = (uint8_t *)state->records;
    const size_t length = state->jobs * sizeof(struct record);
    xxh3_128(bytes, length, bytes + length);
    return join_path(path, state->folder, counts_file) &&
           replace_file(path, (struct slice){bytes, length + DIGEST_BYTES});
}

static bool load_counts(struct state *state, const char *path) {
    uint8_t *const bytes = (uint8_t *)state->records;
    uint8_t checksum[DIGEST_BYTES];
    FILE *file = fopen(path, "rb");
    if (file == NULL) {
        return false;
    }
    const size_t size = fread(bytes, 1, sizeof state->records, file);
    fclose(file);
    if (size % sizeof(struct record) != DIGEST_BYTES) {
        return false;
    }
    const size_t length = size - DIGEST_BYTES;
    xxh3_128(bytes, length, checksum);
    state->jobs = length / sizeof(struct record);
    return memcmp(checksum, bytes + length, DIGEST_BYTES) == 0;
}

const char *state_open(struct state *state, const char *folder) {
    char counts[LONGEST_PATH], marker[LONGEST_PATH];
    const char *const unwritable = "cannot be written; --state has to be a writable folder on a disk with free space";
    state->folder = folder;
    state->jobs = 0;
    if (!join_path(counts, folder, counts_file) || !join_path(marker, folder, marker_file) ||
        (mkdir(folder, S_IRWXU) == 0 && !sync_parent(folder))) {
        return unwritable;
    }
    const int lock = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (lock < 0) {
        return unwritable;
    }
    /* Two clients of one device would have two names, and could both be in one sum. */
    if (flock(lock, LOCK_EX | LOCK_NB) != 0) {
        close(lock);
        return "another client is using this folder; stop that client";
    }
    const bool initialized = access(marker, F_OK) == 0;
    if (!initialized && access(counts, F_OK) != 0 && !save_counts(state)) {
        return unwritable;
    }
    if (!load_counts(state, counts)) {
        return "the file `participations` is missing or damaged; keep this device out of the pool, since starting over "
               "would reset its privacy budget";
    }
    return initialized || replace_file(marker, (struct slice){(const uint8_t *)"", 0}) ? NULL : unwritable;
}

/* Returns the index of the job's record, or the number of jobs if there is none. */
static size_t find_job(const struct state *state, const char *uid) {
    uint8_t digest[DIGEST_BYTES];
    size_t index = 0;
    xxh3_128((const uint8_t *)uid, strlen(uid), digest);
    while (index < state->jobs && memcmp(state->records[index].job, digest, DIGEST_BYTES) != 0) {
        index++;
    }
    return index;
}

bool state_has_job(const struct state *state, const char *uid) {
    return find_job(state, uid) < state->jobs;
}

bool state_has_finished(const struct state *state, const char *uid) {
    const size_t index = find_job(state, uid);
    return index < state->jobs && state->records[index].finished != 0;
}

uint32_t state_participations(const struct state *state, const char *uid) {
    const size_t index = find_job(state, uid);
    uint32_t count = 0;
    for (size_t i = 0; i < 4 && index < state->jobs; i++) {
        count |= (uint32_t)state->records[index].participations[i] << (8 * i);
    }
    return count;
}

bool state_is_used_up(const struct state *state, size_t limit) {
    return state->jobs >= limit && state->records[state->jobs - 1].finished != 0;
}

static bool save_record(struct state *state, const char *uid, uint32_t participations, bool finished) {
    const size_t index = find_job(state, uid), jobs = state->jobs;
    if (index == MOST_JOBS) {
        return false;
    }
    const struct record before = state->records[index];
    struct record *const record = &state->records[index];
    xxh3_128((const uint8_t *)uid, strlen(uid), record->job);
    for (size_t i = 0; i < 4; i++) {
        record->participations[i] = (uint8_t)(participations >> (8 * i));
    }
    record->finished = finished ? 1 : 0;
    state->jobs = index == jobs ? jobs + 1 : jobs;
    if (save_counts(state)) {
        return true;
    }
    *record = before;
    state->jobs = jobs;
    return false;
}

bool state_charge(struct state *state, const char *uid, uint32_t participations) {
    if (state->folder == NULL || (participations == 0 && state_has_job(state, uid))) {
        return true;
    }
    return save_record(state, uid, state_participations(state, uid) + participations, state_has_finished(state, uid));
}

bool state_finish(struct state *state, const char *uid) {
    return state->folder == NULL || save_record(state, uid, state_participations(state, uid), true);
}

static double wall_seconds(void) {
    struct timespec now = {0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

bool state_begin_rest(const struct state *state, double seconds) {
    char path[LONGEST_PATH], text[64];
    snprintf(text, sizeof text, "%.3f %.3f\n", wall_seconds(), seconds);
    return state->folder == NULL || (join_path(path, state->folder, rest_file) &&
                                     replace_file(path, (struct slice){(const uint8_t *)text, strlen(text)}));
}

double state_rest_left(const struct state *state) {
    char path[LONGEST_PATH];
    double since = 0, seconds = 0;
    FILE *file = state->folder != NULL && join_path(path, state->folder, rest_file) ? fopen(path, "r") : NULL;
    if (file == NULL) {
        return 0;
    }
    const bool readable = fscanf(file, "%lf %lf", &since, &seconds) == 2;
    fclose(file);
    const double passed = wall_seconds() - since;
    const double left = passed > 0 ? seconds - passed : seconds; /* the clock may have been set back */
    return readable && left > 0 ? left : 0;
}
