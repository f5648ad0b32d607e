#include "transfers.h"

#include "training.h"
#include "xxh3.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { OK = 200, NOT_FOUND = 404 };

/* Wait before another try. False: there is none, because the time is over or the server wants something else. */
static bool may_repeat(struct member *member, const struct task *task, int *longest) {
    int64_t now = clock_now();
    const int64_t end = now + next_pause(longest);
    bool wanted = (double)end < member->deadline;
    while (wanted && now < end) {
        wanted = is_wanted(member, task, (int)(end - now));
        now = clock_now();
    }
    return wanted;
}

/* Whether `member->model` is the one with this digest. */
static bool is_whole(struct member *member, const char *digest) {
    uint8_t bytes[DIGEST_BYTES];
    xxh3_128(member->model, MODEL_BYTES, bytes);
    for (size_t i = 0; i < DIGEST_BYTES; i++) {
        snprintf(member->held + 2 * i, 3, "%02x", bytes[i]);
    }
    return strcmp(member->held, digest) == 0;
}

enum fetched fetch(struct member *member, const struct task *task) {
    char path[URL];
    size_t have = 0;
    int longest = FIRST_PAUSE;
    bool whole = strcmp(member->held, task->digest) == 0;
    snprintf(path, sizeof path, "models/%s/%" PRIu64, member->job.uid, task->version);
    while (!whole) {
        member->held[0] = 0;
        const long status = http_resume(&member->http, path, task->digest, member->model, have, MODEL_BYTES);
        have = member->http.call.length;
        if (have == MODEL_BYTES) {
            whole = is_whole(member, task->digest);
            have = 0; /* if it arrived damaged, it is fetched from its first byte on */
        } else if (!http_may_retry(status)) {
            return status == NOT_FOUND ? TOO_LATE : NOT_GIVEN;
        }
        if (!whole && !may_repeat(member, task, &longest)) {
            return TOO_LATE;
        }
    }
    return FETCHED;
}

/* Send a result once. Returns the server's answer in words; NULL: it may be sent again. */
static const char *offer(struct member *member, const char *path, struct slice body) {
    uint8_t answer[64];
    uint64_t reason = 0;
    enum code code = NO_ACK;
    const long status = http_call(&member->http, "POST", path, body, answer, sizeof answer);
    if (http_has_sent(&member->http)) {
        member->counted = false; /* it may be in a sum, and the server of the next session may have forgotten that */
    }
    if (status == OK) {
        code = read_ack((struct slice){answer, member->http.call.length}, &reason);
    }
    switch (code) {
    case ACCEPTED:
        return "accepted";
    case ROUND_CLOSED:
        return "too late";
    case REJECTED:
        fprintf(stderr, "refused for reason %" PRIu64 " of RejectReason\n", reason);
        return "refused";
    default:
        return status == OK || http_may_retry(status) ? NULL : "not taken";
    }
}

/* An update's header, which the data follow from `offset` on. */
static struct slice header_of(const struct member *member, const struct task *task, const struct work *work,
                              uint64_t offset, uint8_t room[HEADER]) {
    struct writer header = {.at = room, .room = HEADER};
    write_header(&header, &member->job, task, work, offset);
    return written(&header);
}

/* How much of an update that broke off the server still has. */
static size_t held_of(struct member *member, const struct task *task, const struct work *work) {
    uint8_t room[HEADER], answer[64];
    const struct slice header = header_of(member, task, work, 0, room);
    uint64_t held = 0;
    if (http_call(&member->http, "POST", "held", header, answer, sizeof answer) == OK) {
        held = read_held((struct slice){answer, member->http.call.length});
    }
    return held <= MODEL_BYTES ? (size_t)held : 0;
}

/* Send the update once, from `offset` on. The header is written just before the rest of the data, over what the server
   has. Those bytes are put back afterwards, since the server may lose them. */
static const char *offer_update(struct member *member, const struct task *task, const struct work *work,
                                size_t offset) {
    uint8_t *const room = (uint8_t *)member->upload; /* its padding stays zero */
    uint8_t *const data = room + BEFORE_DATA, header_room[HEADER], length_room[10], covered[BEFORE_DATA];
    const struct slice header = header_of(member, task, work, offset, header_room);
    struct writer length = {.at = length_room, .room = sizeof length_room};
    put_varint(&length, header.length);
    xxh3_128(data, MODEL_BYTES, data + MODEL_BYTES);
    uint8_t *const start = data + offset - header.length - length.length;
    memcpy(covered, start, length.length + header.length);
    memcpy(start, length.at, length.length);
    memcpy(start + length.length, header.at, header.length);
    const struct slice body = {start, (size_t)(room + sizeof member->upload - start)};
    const char *answer = offer(member, "updates", body);
    memcpy(start, covered, length.length + header.length);
    return answer;
}

const char *send_update(struct member *member, const struct task *task, const struct work *work) {
    int longest = FIRST_PAUSE;
    const char *answer = offer_update(member, task, work, 0);
    while (answer == NULL && may_repeat(member, task, &longest)) {
        answer = offer_update(member, task, work, held_of(member, task, work));
    }
    return answer;
}

const char *send_evaluation(struct member *member, const struct task *task, const struct score *score) {
    uint8_t room[HEADER];
    struct writer body = {.at = room, .room = sizeof room};
    int longest = FIRST_PAUSE;
    write_evaluation(&body, &member->job, task, score);
    const char *answer = offer(member, "evaluations", written(&body));
    while (answer == NULL && may_repeat(member, task, &longest)) {
        answer = offer(member, "evaluations", written(&body));
    }
    return answer;
}
