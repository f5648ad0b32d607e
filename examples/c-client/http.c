#include "http.h"

#include <openssl/rand.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

enum { QUESTION_SECONDS = 30, STALLED_SECONDS = 60, CONNECT_SECONDS = 20 };
enum { PARTIAL_CONTENT = 206, BAD_REQUEST = 400, REQUEST_TIMEOUT = 408, TOO_MANY_REQUESTS = 429, SERVER_ERROR = 500 };

static size_t receive(char *data, size_t size, size_t count, void *to) {
    struct request *request = to;
    const size_t length = size * count;
    long status = 0;
    curl_easy_getinfo(request->easy, CURLINFO_RESPONSE_CODE, &status);
    if (status >= BAD_REQUEST) {
        return length; /* words for people */
    }
    if (!request->begun && status != PARTIAL_CONTENT) {
        request->length = 0; /* it has everything, from the first byte on */
    }
    request->begun = true;
    if (length > request->room - request->length) {
        request->too_long = true;
        return 0; /* curl ends the transfer */
    }
    memcpy(request->into + request->length, data, length);
    request->length += length;
    return length;
}

static bool prepare(struct http *http, struct request *request, const struct credentials *credentials) {
    CURL *easy = request->easy = curl_easy_init();
    if (easy == NULL) {
        return false;
    }
    curl_easy_setopt(easy, CURLOPT_PRIVATE, request);
    curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, http->problem);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, http->headers);
    curl_easy_setopt(easy, CURLOPT_CONNECT_TO, http->address);
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    curl_easy_setopt(easy, CURLOPT_SSLVERSION, (long)CURL_SSLVERSION_TLSv1_3);
    curl_easy_setopt(easy, CURLOPT_SSLCERT, credentials->certificate);
    curl_easy_setopt(easy, CURLOPT_SSLKEY, credentials->key);
    curl_easy_setopt(easy, CURLOPT_CAINFO, credentials->authorities);
    curl_easy_setopt(easy, CURLOPT_CAPATH, NULL); /* not those of the system as well */
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(easy, CURLOPT_CONNECTTIMEOUT, (long)CONNECT_SECONDS);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, receive);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    return true;
}

bool draw_name(char name[NAME]) {
    uint8_t drawn[NAME / 2];
    if (RAND_bytes(drawn, sizeof drawn) != 1) {
        return false;
    }
    for (size_t i = 0; i < sizeof drawn; i++) {
        snprintf(name + 2 * i, 3, "%02x", drawn[i]);
    }
    return true;
}

bool http_open(struct http *http, const char *address, const char *name, const struct credentials *credentials) {
    char route[URL], device[URL];
    const char *port = strrchr(address, ':');
    *http = (struct http){.multi = curl_multi_init()};
    snprintf(http->base, URL, "https://%s%s/v1", name, port != NULL ? port : "");
    snprintf(route, URL, "::%s", address);
    http->address = curl_slist_append(NULL, route);
    http->headers = curl_slist_append(NULL, "Content-Type: application/octet-stream");
    /* The server reads this name only if the certificate is that of a pool. */
    snprintf(device, URL, "Umbel-Device: ");
    const bool named = http->headers != NULL && draw_name(device + strlen(device)) &&
                       curl_slist_append(http->headers, device) != NULL;
    return http->multi != NULL && http->address != NULL && named &&
           prepare(http, &http->question, credentials) && prepare(http, &http->call, credentials);
}

/* `have`: how much of the answer is in `into` already. */
static void begin(struct http *http, struct request *request, const char *path, uint8_t *into, size_t have,
                  size_t room) {
    char url[2 * URL];
    snprintf(url, sizeof url, "%s/%s", http->base, path);
    curl_easy_setopt(request->easy, CURLOPT_URL, url);
    request->into = into;
    request->room = room;
    request->length = have;
    request->begun = false;
    request->too_long = false;
    request->status = 0;
    request->running = curl_multi_add_handle(http->multi, request->easy) == CURLM_OK;
}

void http_ask(struct http *http, const char *path, uint8_t *into, size_t room) {
    curl_easy_setopt(http->question.easy, CURLOPT_TIMEOUT, (long)QUESTION_SECONDS);
    begin(http, &http->question, path, into, 0, room);
}

static long carry_out(struct http *http, const char *path, uint8_t *into, size_t have, size_t room) {
    curl_easy_setopt(http->call.easy, CURLOPT_LOW_SPEED_LIMIT, 1L);
    curl_easy_setopt(http->call.easy, CURLOPT_LOW_SPEED_TIME, (long)STALLED_SECONDS);
    begin(http, &http->call, path, into, have, room);
    while (http->call.running) {
        http_turn(http, 1000);
    }
    return http->call.status;
}

long http_call(struct http *http, const char *method, const char *path, struct slice body, uint8_t *into, size_t room) {
    CURL *easy = http->call.easy;
    curl_easy_setopt(easy, CURLOPT_POSTFIELDS, body.length > 0 ? (const char *)body.at : "");
    curl_easy_setopt(easy, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t)body.length);
    curl_easy_setopt(easy, CURLOPT_CUSTOMREQUEST, method);
    return carry_out(http, path, into, 0, room);
}

bool http_has_sent(const struct http *http) {
    curl_off_t sent = 0;
    return curl_easy_getinfo(http->call.easy, CURLINFO_SIZE_UPLOAD_T, &sent) != CURLE_OK || sent > 0;
}

long http_resume(struct http *http, const char *path, const char *tag, uint8_t *into, size_t have, size_t room) {
    CURL *easy = http->call.easy;
    char range[64], condition[URL];
    struct curl_slist second = {condition, http->headers}, first = {range, &second};
    snprintf(range, sizeof range, "Range: bytes=%zu-", have);
    snprintf(condition, sizeof condition, "If-Range: \"%s\"", tag);
    curl_easy_setopt(easy, CURLOPT_HTTPGET, 1L);
    curl_easy_setopt(easy, CURLOPT_CUSTOMREQUEST, "GET");
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, have > 0 ? &first : http->headers);
    const long status = carry_out(http, path, into, have, room);
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, http->headers);
    return status;
}

bool http_may_retry(long status) {
    return status == 0 || status == REQUEST_TIMEOUT || status == TOO_MANY_REQUESTS || status >= SERVER_ERROR;
}

int next_pause(int *longest) {
    uint32_t drawn = 0;
    RAND_bytes((unsigned char *)&drawn, sizeof drawn);
    const int pause = (int)(drawn % (uint32_t)*longest);
    *longest = *longest < LONGEST_PAUSE / 2 ? 2 * *longest : LONGEST_PAUSE;
    return pause;
}

int64_t clock_now(void) {
    struct timespec now = {0};
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* Whether a request has ended. */
static bool collect(struct http *http) {
    int left;
    bool any = false;
    for (const CURLMsg *done; (done = curl_multi_info_read(http->multi, &left)) != NULL;) {
        CURL *easy = done->easy_handle;
        const CURLcode result = done->data.result;
        char *whose = NULL;
        curl_easy_getinfo(easy, CURLINFO_PRIVATE, &whose);
        struct request *request = (struct request *)(void *)whose;
        if (result == CURLE_OK) {
            curl_easy_getinfo(easy, CURLINFO_RESPONSE_CODE, &request->status);
        }
        curl_multi_remove_handle(http->multi, easy); /* `done` is gone with it */
        request->running = false;
        any = true;
    }
    return any;
}

void http_turn(struct http *http, int milliseconds) {
    int running;
    curl_multi_perform(http->multi, &running);
    if (!collect(http) && milliseconds > 0) {
        curl_multi_poll(http->multi, NULL, 0, milliseconds, NULL);
        curl_multi_perform(http->multi, &running);
        collect(http);
    }
}

void http_drop(struct http *http) {
    if (http->question.running) {
        curl_multi_remove_handle(http->multi, http->question.easy);
        http->question.running = false;
    }
}

void http_hang_up(struct http *http) {
    CURLM *fresh = curl_multi_init();
    if (fresh != NULL) {
        http_drop(http);
        curl_multi_cleanup(http->multi); /* it owns the connections */
        http->multi = fresh;
    }
}

void http_close(struct http *http) {
    http_drop(http);
    curl_easy_cleanup(http->question.easy);
    curl_easy_cleanup(http->call.easy);
    curl_multi_cleanup(http->multi);
    curl_slist_free_all(http->headers);
    curl_slist_free_all(http->address);
}
