/* One task of training, which ends early when the server says that time is running out. */
#ifndef TRAINING_H
#define TRAINING_H

#include "member.h"

/* Hear for so long what the server says about the task. False: nobody wants its result any more. */
bool is_wanted(struct member *member, const struct task *task, int milliseconds);

/* The received model as numbers to compute with. They take the place of the last update. */
struct softmax working_copy(struct member *member);

/* Train the received model, and leave the update in `member->upload`. False: nobody wants it any more. */
bool train(struct member *member, const struct task *task, struct work *work);

#endif
