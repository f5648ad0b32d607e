/* HTTP over mutual TLS 1.3: one request at a time, and beside it the question for the server's next message. */
#ifndef HTTP_H
#define HTTP_H

#include "protobuf.h"

#include <curl/curl.h>

enum { URL = 512, NAME = 33, LONGEST_MESSAGE = 64 * 1024 };

struct credentials {
    const char *certificate, *key, *authorities; /* PEM files */
};

/* `status` is HTTP's, or 0 while there is none and when the line broke. `length` bytes of the answer are in `into`. */
struct request {
    CURL *easy;
    long status;
    bool running, begun; /* begun: some of this answer has come */
    bool too_long;       /* the answer does not fit `room` */
    uint8_t *into;
    size_t length, room;
};

struct http {
    CURLM *multi;
    struct curl_slist *headers, *address;
    struct request question, call;
    char base[URL], problem[CURL_ERROR_SIZE];
};

/* Letters and digits at random, as the name of a device or of a session. */
bool draw_name(char name[NAME]);

/* `address`: host:port to connect to; `name`: what the server's certificate has to say. False: see `problem`. */
bool http_open(struct http *http, const char *address, const char *name, const struct credentials *credentials);

/* Ask without waiting for the answer, which is in `question` once that is no longer running. */
void http_ask(struct http *http, const char *path, uint8_t *into, size_t room);

/* A whole request that says something; its answer is written to `into`. Returns the status. */
long http_call(struct http *http, const char *method, const char *path, struct slice body, uint8_t *into, size_t room);

/* Whether any of the last call's body has left this device. */
bool http_has_sent(const struct http *http);

/* Get a file of which the first `have` bytes are in `into`, from a transfer that broke off. `tag`: the file's digest.
   However this ends, the first `call.length` bytes are there. */
long http_resume(struct http *http, const char *path, const char *tag, uint8_t *into, size_t have, size_t room);

/* Whether the same request may have another answer later. */
bool http_may_retry(long status);

/* How long to wait before a retry: drawn at random below `*longest`, which doubles. */
enum { FIRST_PAUSE = 500, LONGEST_PAUSE = 30000 }; /* milliseconds */
int next_pause(int *longest);

/* Let the network go on, for at most so long. */
void http_turn(struct http *http, int milliseconds);

int64_t clock_now(void); /* in milliseconds, on a clock that nobody sets */

void http_drop(struct http *http);    /* forget the question */
void http_hang_up(struct http *http); /* close all connections; the next request reconnects */
void http_close(struct http *http);

#endif
