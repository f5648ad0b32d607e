#include "session.h"

#include <stdio.h>

enum { OK = 200, NO_CONTENT = 204 };
enum { KEPT = 10000, REST = 1000 }; /* milliseconds: the server keeps a session so long after its line has broken, and
                                       the client rests so long before it asks again */

static bool tell(struct session *session, const char *method, const struct writer *message) {
    uint8_t words[256]; /* of a refusal */
    return !message->full && http_call(session->http, method, session->path, written(message), words, sizeof words) ==
                                 NO_CONTENT;
}

bool session_begin(struct session *session, struct http *http, bool counts_participations, bool uid_only) {
    uint8_t room[256];
    char name[NAME];
    struct writer hello = {.at = room, .room = sizeof room};
    session->http = http;
    session->number = 1;
    session->again = false;
    session->broken = 0;
    session->rest = 0;
    if (!draw_name(name)) {
        return false;
    }
    snprintf(session->path, sizeof session->path, "sessions/%s", name);
    write_hello(&hello, counts_participations, uid_only);
    return tell(session, "PUT", &hello);
}

bool session_say(struct session *session, const struct writer *message) {
    return tell(session, "POST", message);
}

/* After a question without a proper answer: whether the session may still go on. */
static bool lives_on(struct session *session, long status) {
    const int64_t now = clock_now();
    if (session->broken == 0) {
        session->broken = now;
    }
    session->rest = now + REST;
    return http_may_retry(status) && now < session->broken + KEPT;
}

enum heard session_hear(struct session *session, int milliseconds, enum kind *kind, struct slice *body) {
    struct request *question = &session->http->question;
    if (!session->again) {
        if (!question->running && clock_now() < session->rest) {
            http_turn(session->http, milliseconds);
            return SILENCE;
        }
        if (!question->running) {
            char path[128];
            snprintf(path, sizeof path, "%s/%u?wait=20", session->path, session->number);
            http_ask(session->http, path, session->inbox, sizeof session->inbox);
        }
        http_turn(session->http, milliseconds);
        if (question->running) {
            return SILENCE;
        }
        if (question->too_long) { /* asking again would not help */
            return session->number == 1 ? WELCOME_TOO_LONG : ENDED;
        }
        if (question->status != OK && question->status != NO_CONTENT) {
            return lives_on(session, question->status) ? SILENCE : ENDED;
        }
        session->broken = 0;
        if (question->status == NO_CONTENT) {
            return SILENCE;
        }
        session->length = question->length;
        session->number++;
    }
    session->again = false;
    *kind = read_message((struct slice){session->inbox, session->length}, body);
    return HEARD;
}

void session_end(struct session *session) {
    uint8_t words[256];
    http_drop(session->http);
    http_call(session->http, "DELETE", session->path, (struct slice){NULL, 0}, words, sizeof words);
}
