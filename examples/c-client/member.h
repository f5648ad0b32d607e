/* This device's part in a job, from Hello to Stored, and its loop over successive jobs. */
#ifndef MEMBER_H
#define MEMBER_H

#include "data.h"
#include "device.h"
#include "session.h"
#include "state.h"
#include "xxh3.h"

enum { HEADER = 1024, BEFORE_DATA = 2 * HEADER, PADDING = 32 * 1024 }; /* bytes of an upload */

struct member {
    struct http http;
    struct session session;
    struct device device;
    struct data data;
    struct job job;
    struct state state;
    const char *certificate; /* the client's own, as a PEM file */
    const char *data_file;   /* a pool's device reads it before each session; NULL: the caller has filled `data` */
    size_t job_limit;        /* the number of successive jobs, which needs a state; 0: exit when the job has ended */
    bool all_jobs;           /* --jobs all, which approves no privacy budget */
    bool in_pool;
    char joined[TEXT];       /* uid of the last job that this process has joined */
    bool ended;              /* that job has ended */
    char skipped[TEXT];      /* uid of the last job that it has not joined */
    bool uid_only;           /* it waits for another job, so its next session asks only for the uid */
    bool offered;            /* `job` has only the uid from such a session */
    char logged[TEXT];       /* the last cause of an outage that it has logged */
    /* The body of an upload. The model is trained where its data lie, and becomes the update there.
       The cast is for C++, which does not add constants of different enumerations. */
    float upload[((size_t)BEFORE_DATA + MODEL_BYTES + DIGEST_BYTES + PADDING) / 4];
    uint8_t model[MODEL_BYTES]; /* as it was received */
    char held[TEXT];  /* digest of `model`; empty: there is none */
    const char *out;  /* file for the final model */
    int pause;        /* milliseconds after each step: to play a slow device */
    bool ineligible;  /* it has declined, and is asked again when it declares */
    int longest;      /* milliseconds: the next pause between two sessions is shorter */
    double back;      /* no session begins before this time, on the clock of clock_now */
    double rest_ends; /* restSeconds after its last training, on the same clock */
    bool interrupts_rest; /* this session serves only to answer an earlier session's task */
    double answer_due; /* until when the server waits for the answer to `task`, on the same clock */
    struct task task; /* the last one, with what is known about it: */
    struct work work;
    double deadline;  /* on the clock of clock_now */
    bool hurried;     /* its time is running out */
    bool counted;     /* it is counted in `state` */
    bool trained;     /* `upload` and `work` are its result */
};

enum { COMPLETE = 0, FAILED_JOB = 1, MISCONFIGURED = 2 }; /* exit status */

/* Runs until the job has ended, or `job_limit` jobs have. If the server is lost, it keeps trying to reconnect. */
int take_part(struct member *member);

#endif
