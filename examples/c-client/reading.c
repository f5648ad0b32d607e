/* What the server says. */
#include "layout.h"
#include "messages.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

static void copy(struct slice from, char *to, size_t room) {
    const size_t length = from.length < room ? from.length : room - 1;
    if (length > 0) {
        memcpy(to, from.at, length);
    }
    to[length] = 0;
}

enum kind read_message(struct slice message, struct slice *body) {
    struct field field;
    enum kind kind = UNKNOWN;
    *body = (struct slice){NULL, 0};
    while (next_field(&message, &field)) {
        if (field.number >= WELCOME && field.number <= REFUSED) {
            kind = (enum kind)field.number;
            *body = field.bytes;
        }
    }
    return message.length == 0 ? kind : UNKNOWN;
}

/* A number of the job's config, which is a flat JSON object. `key` has its quotes and its colon. */
static double number_of(const char *config, const char *key, double usual) {
    const char *found = strstr(config, key);
    const double number = found != NULL ? strtod(found + strlen(key), NULL) : usual;
    return number > 0 && number < 1e6 ? number : usual;
}

static void read_config(struct slice json, struct job *job) {
    char config[4096];
    copy(json, config, sizeof config);
    job->epochs = number_of(config, "\"epochs\":", 1);
    job->batch = number_of(config, "\"batchSize\":", 16);
    job->batch = job->batch < 1 ? 1 : job->batch;
    job->rate = number_of(config, "\"learningRate\":", 0.1);
}

enum { WHOLE_BUDGET = 1000000000 }; /* without maxParticipations, a device counts billionths of its budget */

/* A count in a flat JSON object, or -1. `key` has its quotes and its colon. */
static long long count_of(const char *json, const char *key) {
    const char *found = strstr(json, key);
    const long long count = found != NULL ? strtoll(found + strlen(key), NULL, 10) : -1;
    return count >= 0 && count <= UINT32_MAX ? count : -1;
}

/* The cost of one attempt, if so many planned ones and their reserve share this part of the budget. */
static uint32_t cost_of(double part, long long planned) {
    const double attempts = (double)planned + ceil(0.1 * (double)planned);
    return planned > 0 ? (uint32_t)ceil(part / attempts * WHOLE_BUDGET) : WHOLE_BUDGET + 1;
}

/* Reads the budget in Welcome.noise_json. Returns false if there is one that this client cannot read. */
static bool read_noise(struct slice json, struct job *job) {
    const char *const key = "\"max_participations\":";
    char noise[4096];
    job->has_noise = json.length > 0;
    copy(json, noise, sizeof noise);
    if (!job->has_noise || json.length >= sizeof noise) {
        return !job->has_noise;
    }
    if (strstr(noise, key) != NULL) {
        const long long bound = count_of(noise, key);
        job->budget = job->max_participations = bound > 0 ? (uint32_t)bound : 0;
        job->training_cost = job->evaluation_cost = 1;
        return bound > 0;
    }
    const long long rounds = count_of(noise, "\"rounds\":"), evaluations = count_of(noise, "\"evaluations\":");
    const double for_metrics = evaluations == 0 ? 0 : rounds > 0 ? 0.1 : 1;
    job->budget = WHOLE_BUDGET;
    job->training_cost = cost_of(1 - for_metrics, rounds);
    job->evaluation_cost = cost_of(for_metrics, evaluations);
    return rounds >= 0 && evaluations >= 0;
}

bool read_welcome(struct slice body, struct job *job) {
    struct field field;
    bool down = false, up = false, noise = true;
    *job = (struct job){.seed = 0};
    read_config((struct slice){NULL, 0}, job); /* the usual values */
    while (next_field(&body, &field)) {
        switch (field.number) {
        case 3:
            copy(field.bytes, job->name, TEXT);
            break;
        case 4:
            copy(field.bytes, job->uid, TEXT);
            break;
        case 5:
            job->epoch = field.value;
            break;
        case 6:
            job->seed = field.value;
            break;
        case 7:
            read_config(field.bytes, job);
            break;
        case 9:
            down = read_layout(field.bytes, &job->down);
            break;
        case 10:
            up = read_layout(field.bytes, &job->up);
            break;
        case 30:
            noise = read_noise(field.bytes, job);
            break;
        case 71:
            job->rest_seconds = as_double(field.value);
            break;
        default:
            break;
        }
    }
    return down && up && noise;
}

/* One entry of the map strategy_parameters. Only mu changes what a client does. */
static void read_parameter(struct slice entry, struct task *task) {
    struct field field;
    char name[TEXT] = {0};
    double value = 0;
    while (next_field(&entry, &field)) {
        if (field.number == 1) {
            copy(field.bytes, name, TEXT);
        } else if (field.number == 2) {
            value = as_double(field.value);
        }
    }
    if (strcmp(name, "mu") == 0) {
        task->mu = value;
    }
}

void read_task(struct slice body, struct task *task) {
    struct field field;
    *task = (struct task){.phase = 0};
    while (next_field(&body, &field)) {
        switch (field.number) {
        case 1:
            task->phase = field.value;
            break;
        case 2:
            task->round = field.value;
            break;
        case 3:
            task->attempt = field.value;
            break;
        case 4:
            task->epoch = field.value;
            break;
        case 5:
            task->version = field.value;
            break;
        case 6:
            copy(field.bytes, task->digest, TEXT);
            break;
        case 7:
            task->seconds_left = as_double(field.value);
            break;
        case 10:
            read_parameter(field.bytes, task);
            break;
        case 11:
            task->training_loss = field.value != 0;
            break;
        case 12:
            task->accepts_partial = field.value != 0;
            break;
        default:
            break;
        }
    }
}

void read_notice(struct slice body, struct task *task) {
    struct field field;
    *task = (struct task){.phase = 0};
    while (next_field(&body, &field)) {
        if (field.number == 1) {
            task->round = field.value;
        } else if (field.number == 2) {
            task->attempt = field.value;
        }
    }
}

void read_finished(struct slice body, struct end *end) {
    struct field field;
    *end = (struct end){.permanent = true};
    while (next_field(&body, &field)) {
        switch (field.number) {
        case 1:
            copy(field.bytes, end->outcome, TEXT);
            break;
        case 2:
            copy(field.bytes, end->reason, TEXT);
            break;
        case 3:
            end->has_model = field.value != 0;
            break;
        case 4:
            end->version = field.value;
            break;
        case 5:
            copy(field.bytes, end->digest, TEXT);
            break;
        default:
            break;
        }
    }
}

void read_refused(struct slice body, struct end *end) {
    struct field field;
    *end = (struct end){.outcome = "Refused"};
    while (next_field(&body, &field)) {
        if (field.number == 2) {
            copy(field.bytes, end->reason, TEXT);
        } else if (field.number == 3) {
            end->permanent = field.value != 0;
        } else if (field.number == 4) {
            end->seconds = as_double(field.value);
        }
    }
}

enum code read_ack(struct slice body, uint64_t *reason) {
    struct field field;
    uint64_t code = NO_ACK;
    *reason = 0;
    while (next_field(&body, &field)) {
        if (field.number == 1) {
            code = field.value;
        } else if (field.number == 2) {
            *reason = field.value;
        }
    }
    return code <= TRY_AGAIN ? (enum code)code : NO_ACK;
}

uint64_t read_held(struct slice body) {
    struct field field;
    uint64_t offset = 0;
    while (next_field(&body, &field)) {
        if (field.number == 1) {
            offset = field.value;
        }
    }
    return offset;
}
