/* Models on their way down, and results on their way up. What breaks off goes on after a pause, until the task's time
   is over or the server cancels it. */
#ifndef TRANSFERS_H
#define TRANSFERS_H

#include "member.h"

enum fetched { FETCHED, TOO_LATE, NOT_GIVEN };

/* Have the task's model in `member->model`. */
enum fetched fetch(struct member *member, const struct task *task);

/* Send a result; returns the server's answer in words, or NULL if it was not delivered. */
const char *send_update(struct member *member, const struct task *task, const struct work *work);
const char *send_evaluation(struct member *member, const struct task *task, const struct score *score);

#endif
