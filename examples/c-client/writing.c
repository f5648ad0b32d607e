/* What the client says. */
#include "messages.h"

enum { HELLO = 1, DECLARE = 2, DECLINE = 4, STORED = 5 }; /* fields of ClientMessage */
enum { INNER = 512 };                                     /* bytes of the longest message within a message */

static struct writer within(uint8_t room[INNER]) {
    return (struct writer){.at = room, .room = INNER};
}

void write_hello(struct writer *to, bool counts_participations, bool uid_only) {
    uint8_t room[INNER];
    struct writer hello = within(room);
    put_bytes(&hello, 1, (struct slice){(const uint8_t *)"\x01", 1}); /* version 1 of the protocol, packed */
    if (counts_participations) {
        put_text(&hello, 2, "counts-participations");
    }
    if (uid_only) {
        put_text(&hello, 2, "job-uid-only");
    }
    put_text(&hello, 3, "umbel-c-example");
    put_bytes(to, HELLO, written(&hello));
}

void write_declare(struct writer *to, uint64_t examples, uint32_t participations_left) {
    uint8_t room[INNER];
    struct writer declare = within(room);
    put_number(&declare, 1, examples);
    put_number(&declare, 30, participations_left);
    put_bytes(to, DECLARE, written(&declare));
}

void write_decline(struct writer *to, const struct task *task, enum reason reason) {
    uint8_t room[INNER];
    struct writer decline = within(room);
    put_number(&decline, 1, task->round);
    put_number(&decline, 2, task->attempt);
    put_number(&decline, 3, task->phase);
    put_number(&decline, 4, reason);
    put_bytes(to, DECLINE, written(&decline));
}

void write_stored(struct writer *to) {
    put_bytes(to, STORED, (struct slice){NULL, 0});
}

/* An entry of map<string, double>. */
static void put_entry(struct writer *to, uint32_t number, const char *name, double value) {
    uint8_t room[INNER];
    struct writer entry = within(room);
    put_text(&entry, 1, name);
    put_double(&entry, 2, value);
    put_bytes(to, number, written(&entry));
}

static void put_token(struct writer *to, const struct job *job, const struct task *task) {
    put_text(to, 1, job->uid);
    put_number(to, 2, task->round);
    put_number(to, 3, task->attempt);
    put_number(to, 4, task->epoch);
}

void write_header(struct writer *to, const struct job *job, const struct task *task, const struct work *work,
                  uint64_t offset) {
    put_token(to, job, task);
    put_number(to, 5, MODEL_BYTES);
    put_number(to, 6, work->done);
    put_number(to, 7, work->planned);
    put_entry(to, 9, "loss", work->loss);
    if (task->training_loss) {
        put_entry(to, 9, "training_loss", work->training_loss);
    }
    put_number(to, 100, offset);
}

void write_evaluation(struct writer *to, const struct job *job, const struct task *task, const struct score *score) {
    put_token(to, job, task);
    put_number(to, 5, score->examples);
    put_entry(to, 6, "loss", score->loss);
    put_entry(to, 6, "accuracy", score->accuracy);
}
