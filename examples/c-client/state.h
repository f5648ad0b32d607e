/* What a device remembers across restarts: its jobs, its participations in each job, and its rest period.

   The server cannot recognize a device, so the privacy guarantee depends on these counts. They are written before the
   work begins, and a damaged file is an error, never a fresh start. They are kept in two files, and the higher count
   holds, so that restoring one file lowers none. */
#ifndef STATE_H
#define STATE_H

#include "xxh3.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { MOST_JOBS = 4096 };

/* One job, as it is stored in the file. */
struct record {
    uint8_t job[DIGEST_BYTES]; /* digest of the job's uid */
    uint8_t participations[4]; /* little-endian */
    uint8_t finished;
};

struct state {
    const char *folder; /* NULL: nothing is stored */
    size_t jobs;
    struct record records[MOST_JOBS + 1]; /* in the file, a checksum follows the last record */
};

/* Creates or reads the state, and locks it until the process ends. Returns NULL, or what is wrong with the folder. */
const char *state_open(struct state *state, const char *folder);

bool state_has_job(const struct state *state, const char *uid);
bool state_has_finished(const struct state *state, const char *uid);
uint32_t state_participations(const struct state *state, const char *uid);

/* Whether the device has had `limit` jobs, and the last of them has finished. */
bool state_is_used_up(const struct state *state, size_t limit);

/* Counts the job if it is new, and adds participations to it. False: nothing is counted, so no work may begin. */
bool state_charge(struct state *state, const char *uid, uint32_t participations);

/* Counts the job if it is new, and marks it as finished. */
bool state_finish(struct state *state, const char *uid);

bool state_begin_rest(const struct state *state, double seconds);
double state_rest_left(const struct state *state); /* in seconds */

#endif
