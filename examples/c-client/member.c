#include "member.h"

#include "training.h"
#include "transfers.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { IDLE = 1000 };         /* milliseconds */
enum { STORED_SECONDS = 60 }; /* how long the server waits for Stored */
enum { GO_ON = -1, DIAL_AGAIN = -2 };

static bool declare(struct member *member) {
    uint8_t room[64];
    struct writer message = {.at = room, .room = sizeof room};
    write_declare(&message, member->data.trained);
    member->resting = false;
    return session_say(&member->session, &message);
}

static void decline(struct member *member, const struct task *task, enum reason reason, const char *why) {
    uint8_t room[64];
    struct writer message = {.at = room, .room = sizeof room};
    fprintf(stderr, "round %" PRIu64 ": declined: %s\n", task->round, why);
    write_decline(&message, task, reason);
    session_say(&member->session, &message);
}

/* After a new session the server gives the same task again: what was trained for it is still good. */
static void take_up(struct member *member, const struct task *task) {
    const struct task *last = &member->task;
    const bool same = task->phase == last->phase && task->round == last->round && task->attempt == last->attempt &&
                      task->epoch == last->epoch;
    member->trained = member->trained && same;
    member->hurried = false;
    member->deadline = (double)clock_now() + 1000 * task->seconds_left;
    member->task = *task;
}

static void work_on(struct member *member, const struct task *task) {
    const char *why = why_not(&member->device), *answer;
    if (why != NULL) {
        decline(member, task, NOT_ELIGIBLE, why);
        member->resting = true;
        return;
    }
    if (task->phase != TRAIN && task->phase != EVALUATE) {
        decline(member, task, UNSUPPORTED, "a phase that this client does not know");
        return;
    }
    take_up(member, task);
    const enum fetched fetched = fetch(member, task);
    if (fetched == NOT_GIVEN) {
        decline(member, task, FAILED, "the server does not give the model");
    } else if (fetched == TOO_LATE) {
        fprintf(stderr, "round %" PRIu64 ": the model did not come in time\n", task->round);
    } else if (task->phase == EVALUATE) {
        const struct softmax received = working_copy(member);
        const struct score score = measure(&received, member->data.evaluation, member->data.evaluated);
        answer = send_evaluation(member, task, &score);
        fprintf(stderr, "round %" PRIu64 ": evaluation %s, accuracy %.3f\n", task->round, answer, score.accuracy);
    } else {
        member->trained = member->trained || train(member, task, &member->work);
        if (member->trained) {
            answer = send_update(member, task, &member->work);
            fprintf(stderr, "round %" PRIu64 ": update %s, %" PRIu64 " of %" PRIu64 " steps\n", task->round, answer,
                    member->work.done, member->work.planned);
        }
    }
}

static bool store(struct member *member) {
    FILE *file = fopen(member->out, "wb");
    const bool whole = file != NULL && fwrite(member->model, 1, MODEL_BYTES, file) == MODEL_BYTES;
    const bool closed = file != NULL && fclose(file) == 0; /* a full disk may show only here */
    return whole && closed;
}

static int finish(struct member *member, const struct end *end) {
    uint8_t room[64];
    struct writer stored = {.at = room, .room = sizeof room};
    fprintf(stderr, "the job has ended: %s (%s)\n", end->outcome, end->reason);
    if (!end->has_model) {
        return FAILED_JOB;
    }
    struct task last = {.version = end->version, .seconds_left = STORED_SECONDS};
    memcpy(last.digest, end->digest, sizeof last.digest);
    take_up(member, &last);
    if (fetch(member, &last) != FETCHED) {
        return DIAL_AGAIN; /* the server says Finished again */
    }
    if (!store(member)) {
        fprintf(stderr, "%s: the model cannot be written there\n", member->out);
        return MISCONFIGURED;
    }
    write_stored(&stored);
    session_say(&member->session, &stored);
    return COMPLETE;
}

static int obey(struct member *member, enum kind kind, struct slice body) {
    struct task task;
    struct end end;
    char uid[TEXT];
    switch (kind) {
    case WELCOME:
        member->longest = FIRST_PAUSE;
        memcpy(uid, member->job.uid, sizeof uid);
        if (!read_welcome(body, &member->job)) {
            fprintf(stderr, "%s: its model is not softmax regression on 64 pixels\n", member->job.name);
            return MISCONFIGURED;
        }
        member->trained = member->trained && strcmp(uid, member->job.uid) == 0;
        return declare(member) ? GO_ON : DIAL_AGAIN;
    case TASK:
        read_task(body, &task);
        work_on(member, &task);
        return GO_ON;
    case FINISHED:
        read_finished(body, &end);
        return finish(member, &end);
    case REFUSED:
        read_refused(body, &end);
        fprintf(stderr, "the server refused this client: %s\n", end.reason);
        member->back = (double)clock_now() + 1000 * end.seconds;
        return end.permanent ? MISCONFIGURED : DIAL_AGAIN;
    default: /* Cancel and WrapUp of what is over, and what a later version says */
        return GO_ON;
    }
}

static int converse(struct member *member) {
    int result = GO_ON;
    while (result == GO_ON) {
        enum kind kind;
        struct slice body;
        const enum heard heard = session_hear(&member->session, IDLE, &kind, &body);
        if (heard == HEARD) {
            result = obey(member, kind, body);
        } else if (heard == ENDED || (member->resting && why_not(&member->device) == NULL && !declare(member))) {
            result = DIAL_AGAIN;
        }
    }
    session_end(&member->session);
    return result;
}

/* Wait as long as the server has said, without a connection: it has thousands of other devices. */
static void stay_away(struct member *member) {
    fprintf(stderr, "back in %.0f s\n", (member->back - (double)clock_now()) / 1000);
    http_hang_up(&member->http);
    for (double left; (left = member->back - (double)clock_now()) > 0;) {
        http_turn(&member->http, left < LONGEST_PAUSE ? (int)left + 1 : LONGEST_PAUSE);
    }
}

int take_part(struct member *member) {
    member->longest = FIRST_PAUSE;
    for (;;) {
        if (session_begin(&member->session, &member->http)) {
            const int result = converse(member);
            if (result >= 0) {
                return result;
            }
        }
        if (member->back > (double)clock_now()) {
            stay_away(member);
        } else {
            fprintf(stderr, "no session (%s); reconnecting\n", member->http.problem);
            http_turn(&member->http, next_pause(&member->longest));
        }
    }
}
