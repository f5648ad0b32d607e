/* One task of training, which ends early when the server says that time is running out. */
#ifndef TRAINING_H
#define TRAINING_H

#include "member.h"

/* Hear for so long what the server says about the task. False: nobody wants its result any more. */
bool is_wanted(struct member *member, const struct task *task, int milliseconds);

/* Train `member->local`, from what was received. False: nobody wants the result any more. */
bool train(struct member *member, const struct task *task, struct work *work);

#endif
