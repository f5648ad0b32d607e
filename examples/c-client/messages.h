/* The protocol's messages, as far as this client reads and writes them. Field numbers are those of umbel.proto. */
#ifndef MESSAGES_H
#define MESSAGES_H

#include "protobuf.h"
#include "softmax.h"

/* What the server may say: the number of the field in ServerMessage. */
enum kind { UNKNOWN = 0, WELCOME = 1, TASK = 2, WRAP_UP = 3, CANCEL = 4, FINISHED = 5, REFUSED = 6 };
enum phase { TRAIN = 1, EVALUATE = 2 };
enum reason { FAILED = 1, NOT_ELIGIBLE = 2, UNSUPPORTED = 3, BUDGET_SPENT = 4 };
enum code { NO_ACK = 0, ACCEPTED = 1, ROUND_CLOSED = 2, REJECTED = 3, TRY_AGAIN = 4 };

enum { TEXT = 128 };

/* Welcome: the job, where the model's tensors lie on the way down and up, and how to train. */
struct job {
    char name[TEXT], uid[TEXT];
    uint64_t epoch, seed;
    struct places down, up;
    double epochs, batch, rate;
    uint32_t max_participations; /* 0: unlimited */
    bool has_noise;              /* it has differential privacy */
    /* What a task adds to a device's count, and how high that may get. All are 0 without differential privacy. */
    uint32_t training_cost, evaluation_cost, budget;
    double rest_seconds;
};

/* Round and attempt are in Task, WrapUp and Cancel alike. */
struct task {
    uint64_t phase, round, attempt, epoch, version;
    char digest[TEXT];
    double seconds_left; /* from its arrival on */
    double mu;           /* of FedProx; 0 under other strategies */
    bool training_loss, accepts_partial;
};

/* Finished, or Refused: then there is no model. */
struct end {
    char outcome[TEXT], reason[TEXT], digest[TEXT];
    uint64_t version;
    double seconds; /* for which a refused device has to stay away */
    bool has_model, permanent;
};

struct work {
    uint64_t done, planned; /* steps */
    double loss, training_loss;
};

/* The kind of a message, and in `body` what it says. UNKNOWN for what a later version may say. */
enum kind read_message(struct slice message, struct slice *body);
bool read_welcome(struct slice body, struct job *job); /* false if this client cannot do the job */
void read_task(struct slice body, struct task *task);
void read_notice(struct slice body, struct task *task); /* of WrapUp and Cancel */
void read_finished(struct slice body, struct end *end);
void read_refused(struct slice body, struct end *end);
enum code read_ack(struct slice body, uint64_t *reason);
uint64_t read_held(struct slice body); /* how many bytes of an update the server has */

void write_hello(struct writer *to, bool counts_participations, bool uid_only);
void write_declare(struct writer *to, uint64_t examples, uint32_t participations_left);
void write_decline(struct writer *to, const struct task *task, enum reason reason);
void write_stored(struct writer *to);
void write_header(struct writer *to, const struct job *job, const struct task *task, const struct work *work,
                  uint64_t offset);
void write_evaluation(struct writer *to, const struct job *job, const struct task *task, const struct score *score);

#endif
