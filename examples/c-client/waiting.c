#include "waiting.h"

#include "certificate.h"

#include <stdio.h>

enum { CHECK_INTERVAL = 1000 }; /* milliseconds */

static void sleep_until(struct member *member, double end) {
    http_hang_up(&member->http);
    for (double left; (left = end - (double)clock_now()) > 0;) {
        http_turn(&member->http, left < LONGEST_PAUSE ? (int)left + 1 : LONGEST_PAUSE);
    }
}

/* Returns a pool device's next pause in milliseconds, which is at most `*longest`. Doubles `*longest`. */
static int next_absence(int *longest) {
    const int limit = *longest;
    /* Short pauses are fully random, which spreads the fleet's return after a restart of the server. */
    int random_part = limit > LONGEST_PAUSE ? limit / 5 : limit;
    const int fixed_part = limit - random_part;
    *longest = limit < LONGEST_ABSENCE / 2 ? 2 * limit : LONGEST_ABSENCE;
    return fixed_part + next_pause(&random_part);
}

void back_off(struct member *member) {
    if (member->in_pool) {
        sleep_until(member, (double)clock_now() + next_absence(&member->longest));
    } else {
        http_turn(&member->http, next_pause(&member->longest));
    }
}

/* Returns NULL, or why the device may not connect now. Reloads the data, which may have changed since the last session.
   `subject` is set to the start of the log message. */
static const char *find_obstacle(struct member *member, const char **subject) {
    const char *obstacle = why_not(&member->device);
    *subject = "not eligible";
    if (obstacle == NULL) {
        obstacle = find_certificate_fault(member->certificate);
        *subject = member->certificate;
    }
    if (obstacle == NULL && member->data_file != NULL) {
        obstacle = read_data(member->data_file, &member->data);
        *subject = member->data_file;
    }
    return obstacle;
}

void finish_stored_rest(struct member *member) {
    int64_t left = (int64_t)(1000 * state_rest_left(&member->state));
    const int64_t latest_end = clock_now() + left;
    if (left > 0) {
        fprintf(stderr, "back in %.0f s\n", (double)left / 1000);
    }
    while (left > 0 && clock_now() < latest_end) {
        sleep_until(member, (double)(clock_now() + (left < CHECK_INTERVAL ? left : CHECK_INTERVAL)));
        left = (int64_t)(1000 * state_rest_left(&member->state));
    }
}

void wait_until_ready(struct member *member) {
    const char *logged = NULL, *subject;
    if (member->back > (double)clock_now()) {
        fprintf(stderr, "back in %.0f s\n", (member->back - (double)clock_now()) / 1000);
        sleep_until(member, member->back);
    }
    if (!member->in_pool) {
        return;
    }
    for (const char *obstacle; (obstacle = find_obstacle(member, &subject)) != NULL;) {
        if (obstacle != logged) {
            fprintf(stderr, "%s: %s; waiting without a connection\n", subject, obstacle);
            logged = obstacle;
        }
        sleep_until(member, (double)clock_now() + CHECK_INTERVAL);
    }
}
