/* The control channel: what both sides say to each other outside of transfers. */
#ifndef SESSION_H
#define SESSION_H

#include "http.h"
#include "messages.h"

enum heard { SILENCE, HEARD, ENDED, WELCOME_TOO_LONG };

struct session {
    struct http *http;
    char path[64];
    unsigned number; /* of the message to ask for */
    bool again;      /* the last message is to be heard once more */
    int64_t broken;  /* since when questions fail; 0: they do not */
    int64_t rest;    /* until when the next question waits */
    uint8_t inbox[LONGEST_MESSAGE];
    size_t length;
};

/* Say Hello in a new session. `uid_only`: ask only for the job's uid. */
bool session_begin(struct session *session, struct http *http, bool counts_participations, bool uid_only);
bool session_say(struct session *session, const struct writer *message);

/* The server's next message, if there is one within so many milliseconds. `body` holds until the next call. */
enum heard session_hear(struct session *session, int milliseconds, enum kind *kind, struct slice *body);

void session_end(struct session *session);

#endif
