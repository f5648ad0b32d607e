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
static const char copy_file[] = "participations.copy";
static const char marker_file[] = "initialized"; /* tells a lost file of counts from a first start */
static const char rest_file[] = "rest";
static const char unwritable[] = "cannot be written; --state has to be a writable folder on a disk with free space";

#define KEEP_OUT "keep this device out of the pool, since starting over would reset its privacy budget"

static bool save_counts(struct state *state) {
    char path[LONGEST_PATH], copy[LONGEST_PATH];
    uint8_t *const bytes = (uint8_t *)state->records;
    const size_t length = state->jobs * sizeof(struct record);
    const struct slice content = {bytes, length + DIGEST_BYTES};
    xxh3_128(bytes, length, bytes + length);
    return join_path(path, state->folder, counts_file) && join_path(copy, state->folder, copy_file) &&
           replace_file(path, content) && replace_file(copy, content);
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

static uint32_t participations_of(const struct record *record) {
    uint32_t count = 0;
    for (size_t i = 0; i < 4; i++) {
        count |= (uint32_t)record->participations[i] << (8 * i);
    }
    return count;
}

/* Returns the index of the job's record, or the number of jobs if there is none. */
static size_t find_record(const struct state *state, const uint8_t digest[DIGEST_BYTES]) {
    size_t index = 0;
    while (index < state->jobs && memcmp(state->records[index].job, digest, DIGEST_BYTES) != 0) {
        index++;
    }
    return index;
}

/* Adds the jobs of the copy, and takes its counts where they are higher. False: there are too many jobs. */
static bool merge_counts(struct state *state, const struct state *copy) {
    for (size_t i = 0; i < copy->jobs; i++) {
        const struct record *const copied = &copy->records[i];
        const size_t index = find_record(state, copied->job);
        struct record *const record = &state->records[index];
        if (index == MOST_JOBS) {
            return false;
        }
        if (index == state->jobs) {
            *record = *copied;
            state->jobs++;
        }
        if (participations_of(copied) > participations_of(record)) {
            memcpy(record->participations, copied->participations, sizeof record->participations);
        }
        record->finished |= copied->finished;
    }
    return true;
}

/* Reads both files, and rewrites them if they differ. Returns NULL, or what is wrong. */
static const char *load_both(struct state *state, const char *counts, const char *copied) {
    static struct state copy;
    if (!load_counts(state, counts)) {
        return "the file `participations` is missing or damaged; " KEEP_OUT;
    }
    const bool has_copy = access(copied, F_OK) == 0; /* an earlier release has made none */
    if (has_copy && !load_counts(&copy, copied)) {
        return "the file `participations.copy` is damaged; " KEEP_OUT;
    }
    const uint8_t *const bytes = (const uint8_t *)state->records, *const copied_bytes = (const uint8_t *)copy.records;
    if (has_copy && copy.jobs == state->jobs && memcmp(bytes, copied_bytes, copy.jobs * sizeof(struct record)) == 0) {
        return NULL;
    }
    if (has_copy && !merge_counts(state, &copy)) {
        return "its files count more than 4096 jobs; " KEEP_OUT;
    }
    return save_counts(state) ? NULL : unwritable;
}

/* Whether `umbel client` has used the folder. This client cannot read those counts. */
static bool has_python_counts(const char *folder) {
    const char *const names[] = {"jobs.json", "count-copies.json", "participations.json", "data-history.json"};
    char path[LONGEST_PATH];
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        if (join_path(path, folder, names[i]) && access(path, F_OK) == 0) {
            return true;
        }
    }
    return false;
}

const char *state_open(struct state *state, const char *folder) {
    char counts[LONGEST_PATH], copy[LONGEST_PATH], marker[LONGEST_PATH];
    state->folder = folder;
    state->jobs = 0;
    if (!join_path(counts, folder, counts_file) || !join_path(copy, folder, copy_file) ||
        !join_path(marker, folder, marker_file) || (mkdir(folder, S_IRWXU) == 0 && !sync_parent(folder))) {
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
    if (has_python_counts(folder)) {
        return "has the counts of `umbel client`; keep using that client on this device";
    }
    const bool initialized = access(marker, F_OK) == 0;
    if (!initialized && access(counts, F_OK) != 0 && access(copy, F_OK) != 0 && !save_counts(state)) {
        return unwritable;
    }
    const char *const fault = load_both(state, counts, copy);
    if (fault != NULL) {
        return fault;
    }
    return initialized || replace_file(marker, (struct slice){(const uint8_t *)"", 0}) ? NULL : unwritable;
}

static size_t find_job(const struct state *state, const char *uid) {
    uint8_t digest[DIGEST_BYTES];
    xxh3_128((const uint8_t *)uid, strlen(uid), digest);
    return find_record(state, digest);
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
    return index < state->jobs ? participations_of(&state->records[index]) : 0;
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
