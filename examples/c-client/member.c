#include "member.h"

#include "certificate.h"
#include "files.h"
#include "training.h"
#include "transfers.h"
#include "waiting.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { IDLE = 1000 };         /* milliseconds */
enum { STORED_SECONDS = 60 }; /* how long the server waits for Stored */
/* What follows a message, unless it is an exit status. */
enum {
    GO_ON = -1,
    DIAL_AGAIN = -2, /* the session has failed */
    BACK_OFF = -3,   /* the server has no job for this device */
    STAY_AWAY = -4,  /* until the device has rested, and is eligible */
};

static uint32_t participations_left(const struct member *member) {
    const uint32_t used = state_participations(&member->state, member->job.uid);
    return used < member->job.max_participations ? member->job.max_participations - used : 0;
}

static bool declare(struct member *member) {
    uint8_t room[64];
    struct writer message = {.at = room, .room = sizeof room};
    write_declare(&message, member->data.trained, participations_left(member));
    member->ineligible = false;
    return session_say(&member->session, &message);
}

static void decline(struct member *member, const struct task *task, enum reason reason, const char *why) {
    uint8_t room[64];
    struct writer message = {.at = room, .room = sizeof room};
    fprintf(stderr, "round %" PRIu64 ": declined: %s\n", task->round, why);
    write_decline(&message, task, reason);
    session_say(&member->session, &message);
}

static bool is_same_task(const struct task *task, const struct task *last) {
    return task->phase == last->phase && task->round == last->round && task->attempt == last->attempt &&
           task->epoch == last->epoch;
}

static bool owes_answer(const struct member *member) {
    return member->answer_due > (double)clock_now();
}

static bool is_resting(const struct member *member) {
    return member->rest_ends > (double)clock_now();
}

/* Stores a pause, unless a longer one is stored. */
static void store_rest(const struct member *member, double seconds) {
    if (seconds > state_rest_left(&member->state) && !state_begin_rest(&member->state, seconds)) {
        fprintf(stderr, "%s: cannot be written; a restart would end this rest\n", member->state.folder);
    }
}

/* The server announces a rest only when the round closes, and cannot recognize a device that has left before. */
static void begin_rest(struct member *member) {
    member->rest_ends = (double)clock_now() + 1000 * member->job.rest_seconds;
    store_rest(member, member->job.rest_seconds);
}

/* Takes the server's answer to a result, or NULL if there is none. Returns the words for the log. */
static const char *note_answer(struct member *member, const char *answer) {
    if (answer == NULL) {
        return "not delivered";
    }
    member->answer_due = 0;
    member->counted = false; /* a server that repeats the task now has lost its state, and makes a second sum */
    return answer;
}

/* After a new session the server gives the same task again: what was trained for it is still good. */
static void take_up(struct member *member, const struct task *task) {
    const bool same = is_same_task(task, &member->task);
    member->trained = member->trained && same;
    member->counted = member->counted && same;
    member->hurried = false;
    member->deadline = (double)clock_now() + 1000 * task->seconds_left;
    member->task = *task;
}

/* Counts the task on disk before any work, or declines it. It counts again once its result may have arrived. */
static bool count_task(struct member *member, const struct task *task) {
    const struct job *job = &member->job;
    const bool keeps_count = member->in_pool || job->max_participations > 0;
    const uint32_t cost = !keeps_count ? 0 : task->phase == TRAIN ? job->training_cost : job->evaluation_cost;
    if (member->counted) {
        return true;
    }
    if (cost > 0 && (uint64_t)state_participations(&member->state, job->uid) + cost > job->budget) {
        decline(member, task, BUDGET_SPENT, "this device has spent its privacy budget for the job");
    } else if (!state_charge(&member->state, job->uid, cost)) {
        decline(member, task, FAILED, "the participation cannot be counted; check the free space for --state");
    } else {
        member->counted = true;
    }
    return member->counted;
}

static void work_on(struct member *member, const struct task *task) {
    const char *why = why_not(&member->device), *answer;
    member->answer_due = 0;
    if (why != NULL) {
        decline(member, task, NOT_ELIGIBLE, why);
        member->ineligible = true;
        return;
    }
    if (task->phase != TRAIN && task->phase != EVALUATE) {
        decline(member, task, UNSUPPORTED, "a phase that this client does not know");
        return;
    }
    take_up(member, task);
    if (!count_task(member, task)) {
        return;
    }
    member->answer_due = member->deadline;
    if (task->phase == TRAIN) {
        begin_rest(member);
    }
    const enum fetched fetched = fetch(member, task);
    if (fetched == NOT_GIVEN) {
        member->answer_due = 0;
        decline(member, task, FAILED, "the server does not give the model");
    } else if (fetched == TOO_LATE) {
        fprintf(stderr, "round %" PRIu64 ": the model did not come in time\n", task->round);
    } else if (task->phase == EVALUATE) {
        const struct softmax received = working_copy(member);
        const struct score score = measure(&received, member->data.evaluation, member->data.evaluated);
        answer = note_answer(member, send_evaluation(member, task, &score));
        fprintf(stderr, "round %" PRIu64 ": evaluation %s, accuracy %.3f\n", task->round, answer, score.accuracy);
    } else {
        member->trained = member->trained || train(member, task, &member->work);
        begin_rest(member); /* it counts from the end of the training */
        if (member->trained) {
            answer = note_answer(member, send_update(member, task, &member->work));
            fprintf(stderr, "round %" PRIu64 ": update %s, %" PRIu64 " of %" PRIu64 " steps\n", task->round, answer,
                    member->work.done, member->work.planned);
        }
    }
}

/* Records the end of the job. Returns the exit status, or BACK_OFF to wait for the next job. */
static int close_job(struct member *member, int status) {
    /* A job that has given this device neither a task nor a model does not use up one of its jobs. Without
       --jobs, a failed job stays open, since it may be resumed. */
    const bool counts = status == COMPLETE || (member->job_limit > 0 && state_has_job(&member->state, member->job.uid));
    member->ended = true;
    member->answer_due = 0;
    if (counts && !state_finish(&member->state, member->job.uid)) {
        fprintf(stderr, "%s: the end of the job cannot be recorded; check the free space\n", member->state.folder);
        return MISCONFIGURED;
    }
    if (member->job_limit == 0) {
        return status;
    }
    return state_is_used_up(&member->state, member->job_limit) ? COMPLETE : BACK_OFF;
}

static int finish(struct member *member, const struct end *end) {
    uint8_t room[64];
    struct writer stored = {.at = room, .room = sizeof room};
    fprintf(stderr, "the job has ended: %s (%s)\n", end->outcome, end->reason);
    if (!end->has_model) {
        return close_job(member, FAILED_JOB);
    }
    struct task last = {.version = end->version, .seconds_left = STORED_SECONDS};
    memcpy(last.digest, end->digest, sizeof last.digest);
    take_up(member, &last);
    if (fetch(member, &last) != FETCHED) {
        return DIAL_AGAIN; /* the server says Finished again */
    }
    if (!replace_file(member->out, (struct slice){member->model, MODEL_BYTES})) {
        fprintf(stderr, "%s: the model cannot be written there\n", member->out);
        return MISCONFIGURED;
    }
    write_stored(&stored);
    session_say(&member->session, &stored);
    return close_job(member, COMPLETE);
}

/* Leaves a job that is not for this device. The pauses keep growing until there is another job. */
static int skip_job(struct member *member, const char *why) {
    const struct job *job = &member->job;
    if (strcmp(member->skipped, job->uid) != 0) {
        memcpy(member->skipped, job->uid, TEXT);
        fprintf(stderr, "%s: %s; waiting for the next job\n", job->name[0] != 0 ? job->name : job->uid, why);
    }
    member->uid_only = true;
    return BACK_OFF;
}

/* Under differential privacy, a pool's device without --jobs has one job. Returns GO_ON, or the exit status. */
static int check_single_budget(const struct member *member) {
    const struct state *state = &member->state;
    if (!member->in_pool || !member->job.has_noise) {
        return GO_ON;
    }
    if (state->folder == NULL) {
        fputs("a job with differential privacy needs --state, where the device counts its jobs\n", stderr);
        return MISCONFIGURED;
    }
    if (state_has_finished(state, member->job.uid)) {
        fputs("this device has finished the server's job\n", stderr);
        return COMPLETE;
    }
    if (state->jobs > 0 && !state_has_job(state, member->job.uid)) {
        fprintf(stderr,
                "the server's job would cost another privacy budget, and this device's job count is already %zu; to "
                "approve that cost, set --jobs %zu\n",
                state->jobs, state->jobs + 1);
        return MISCONFIGURED;
    }
    return GO_ON;
}

static int join(struct member *member, struct slice welcome) {
    const char *const unsuitable = "its model is not softmax regression on 64 pixels, or its privacy terms are unknown";
    const struct state *state = &member->state;
    struct job *job = &member->job;
    const bool suitable = read_welcome(welcome, job) && (job->max_participations == 0 || state->folder != NULL);
    const bool same = strcmp(member->joined, job->uid) == 0;
    member->offered = false;
    if (member->job_limit > 0) {
        if ((same && member->ended) || state_has_finished(state, job->uid)) {
            return skip_job(member, "this device has finished the job");
        }
        if (!state_has_job(state, job->uid) && state->jobs >= member->job_limit) {
            return COMPLETE; /* its last job was replaced before it ended */
        }
        if (!suitable && member->uid_only && strcmp(member->skipped, job->uid) != 0) {
            member->offered = true;
            member->uid_only = false;
            return STAY_AWAY; /* a new job; the next session gets its whole Welcome */
        }
        if (!suitable) {
            return skip_job(member, unsuitable);
        }
        if (member->all_jobs && job->has_noise && !state_has_job(state, job->uid)) {
            return skip_job(member, "it has differential privacy, so --jobs has to be a number of budgets, not all");
        }
    } else if (!suitable) {
        fprintf(stderr, "%s: %s\n", job->name, unsuitable);
        return MISCONFIGURED;
    } else if (!same && member->joined[0] != 0 && state->folder != NULL) { /* a new job would be a new budget */
        fputs("another job runs at this address now; use --jobs to follow successive jobs\n", stderr);
        return MISCONFIGURED;
    } else {
        const int status = check_single_budget(member);
        if (status != GO_ON) {
            return status;
        }
    }
    memcpy(member->joined, job->uid, TEXT);
    member->ended = false;
    member->uid_only = false;
    member->trained = member->trained && same;
    member->counted = member->counted && same;
    member->longest = FIRST_PAUSE;
    member->logged[0] = 0;
    member->interrupts_rest = is_resting(member);
    if (!same || job->epoch != member->task.epoch) {
        member->answer_due = 0; /* a restarted server no longer waits for the task */
    }
    if (member->interrupts_rest && !owes_answer(member)) {
        return STAY_AWAY;
    }
    return declare(member) ? GO_ON : DIAL_AGAIN;
}

/* Whether this cause of an outage differs from the last one. Numbers in it, such as times, are ignored. */
static bool is_new_cause(struct member *member, const char *text) {
    char cause[TEXT] = {0};
    size_t length = 0;
    for (size_t i = 0; text[i] != 0 && length < TEXT - 1; i++) {
        if (text[i] < '0' || text[i] > '9') {
            cause[length++] = text[i];
        }
    }
    const bool differs = strcmp(cause, member->logged) != 0;
    memcpy(member->logged, cause, TEXT);
    return differs;
}

/* Skips a job whose Welcome does not fit the inbox. The job's uid has to come from a session of its own. */
static int skip_large_job(struct member *member) {
    const char *const why = "its Welcome is larger than this client's 64 kB";
    if (member->offered) {
        member->offered = false;
        return skip_job(member, why); /* `job` still has the answer of that session */
    }
    if ((member->job_limit == 0 || member->uid_only) && is_new_cause(member, why)) { /* an older server sends it all */
        fprintf(stderr, "the server's job: %s\n", why);
    }
    member->uid_only = member->job_limit > 0;
    return member->job_limit > 0 ? BACK_OFF : MISCONFIGURED;
}

static int come_back(struct member *member, double seconds) {
    member->back = (double)clock_now() + 1000 * seconds;
    store_rest(member, seconds);
    return STAY_AWAY;
}

static int accept_refusal(struct member *member, const struct end *refusal) {
    if (is_new_cause(member, refusal->reason)) {
        fprintf(stderr, "the server refused this client: %s\n", refusal->reason);
    }
    if (refusal->permanent) {
        member->longest = LONGEST_ABSENCE; /* only another job can change the answer */
        return member->job_limit > 0 ? BACK_OFF : MISCONFIGURED;
    }
    return refusal->seconds > 0 ? come_back(member, refusal->seconds) : BACK_OFF;
}

static int obey(struct member *member, enum kind kind, struct slice body) {
    struct task task;
    struct end end;
    switch (kind) {
    case WELCOME:
        return join(member, body);
    case TASK:
        read_task(body, &task);
        if (member->interrupts_rest && is_resting(member) && !is_same_task(&task, &member->task)) {
            member->answer_due = 0;
            return STAY_AWAY;
        }
        work_on(member, &task);
        return GO_ON;
    case CANCEL:
        read_notice(body, &task);
        if (task.round == member->task.round && task.attempt == member->task.attempt) {
            member->answer_due = 0;
        }
        return GO_ON;
    case FINISHED:
        read_finished(body, &end);
        return finish(member, &end);
    case REFUSED:
        read_refused(body, &end);
        return accept_refusal(member, &end);
    default: /* WrapUp of what is over, and what a later version says */
        return GO_ON;
    }
}

/* Between tasks, a pool's device leaves if it has to rest or is not eligible. A silo stays, and declares once it is
   eligible again. */
static int check_eligibility(struct member *member) {
    if (member->in_pool) {
        const bool has_to_rest = member->interrupts_rest && is_resting(member) && !owes_answer(member);
        return has_to_rest || member->ineligible || why_not(&member->device) != NULL ? STAY_AWAY : GO_ON;
    }
    return member->ineligible && why_not(&member->device) == NULL && !declare(member) ? DIAL_AGAIN : GO_ON;
}

static int converse(struct member *member) {
    int result = GO_ON;
    member->ineligible = false;
    while (result == GO_ON) {
        enum kind kind;
        struct slice body;
        const enum heard heard = session_hear(&member->session, IDLE, &kind, &body);
        if (heard == HEARD) {
            result = obey(member, kind, body);
        } else if (heard == WELCOME_TOO_LONG) {
            result = skip_large_job(member);
        } else {
            result = heard == ENDED ? DIAL_AGAIN : check_eligibility(member);
        }
    }
    session_end(&member->session);
    return result;
}

int take_part(struct member *member) {
    const bool counts = member->state.folder != NULL;
    int result = member->job_limit > 0 && state_is_used_up(&member->state, member->job_limit) ? COMPLETE : GO_ON;
    member->in_pool = is_pool_certificate(member->certificate);
    member->longest = FIRST_PAUSE;
    if (result == GO_ON) {
        finish_stored_rest(member);
    }
    while (result < 0) {
        if (!owes_answer(member) && member->rest_ends > member->back) {
            member->back = member->rest_ends;
        }
        wait_until_ready(member);
        const bool begun = session_begin(&member->session, &member->http, counts, member->uid_only);
        result = begun ? converse(member) : DIAL_AGAIN;
        if (result == DIAL_AGAIN && is_new_cause(member, member->http.problem)) {
            fprintf(stderr, "no session (%s); reconnecting\n", member->http.problem);
        }
        if (result == DIAL_AGAIN || result == BACK_OFF) {
            back_off(member);
        }
    }
    if (result == COMPLETE && member->job_limit > 0) {
        fprintf(stderr, "this device has taken part in %zu jobs, and --jobs allows no more\n", member->state.jobs);
    }
    return result;
}
