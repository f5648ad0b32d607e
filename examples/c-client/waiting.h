/* The time between two sessions, in which a device sends nothing. */
#ifndef WAITING_H
#define WAITING_H

#include "member.h"

/* A device's pauses grow to between 15 and 19 minutes. So it connects at most four times an hour, and still finds a new
   job within 20 minutes. */
enum { LONGEST_ABSENCE = 19 * 60 * 1000 }; /* milliseconds */

/* Returns when the rest period is over and, in a pool, the device is eligible and has data and a valid certificate. */
void wait_until_ready(struct member *member);

/* Waits after a session that has failed, or that has found no job for this device. */
void back_off(struct member *member);

/* Waits out the rest of an earlier process. It keeps reading the wall clock, which may be behind after a boot. */
void finish_stored_rest(struct member *member);

#endif
