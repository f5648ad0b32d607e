/* Gives every reader of the client in C damaged copies of a message, and prints how many passed as a Welcome.

   fuzz SEED COUNT < message */
#include "messages.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { ROOM = 1024 };

static uint64_t state;

static uint64_t draw(void) {
    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return state;
}

/* Returns the new length. */
static size_t damage(uint8_t *bytes, size_t length) {
    const size_t at = draw() % length, rest = length - at, run = 1 + draw() % (rest < 12 ? rest : 12);
    switch (draw() % 6) {
    case 0:
        return at;
    case 1:
        memset(bytes + at, 0xff, run); /* a huge number, or one without an end */
        return length;
    case 2:
        memmove(bytes + at, bytes + at + run, rest - run);
        return length - run;
    case 3:
        bytes[at] = (uint8_t)draw();
        return length;
    default:
        bytes[at] ^= (uint8_t)(1 << draw() % 8);
        return length;
    }
}

static void fields_stay_inside(struct slice rest) {
    struct field field;
    struct slice before = rest;
    for (; next_field(&rest, &field); before = rest) {
        assert(rest.length < before.length && rest.at + rest.length == before.at + before.length);
        assert(!field.bytes.length || (field.bytes.at > before.at && field.bytes.at + field.bytes.length == rest.at));
    }
    assert(rest.at == before.at && rest.length == before.length);
}

static bool ends(const char text[TEXT]) {
    return memchr(text, 0, TEXT) != NULL;
}

static bool fits(struct places places) {
    return places.weight <= 4 * CLASSES && places.bias <= 4 * PIXELS * CLASSES;
}

/* Returns whether it passes as a Welcome. */
static bool read_as_everything(struct slice body) {
    struct job job;
    struct task task;
    struct end end;
    uint64_t reason;
    fields_stay_inside(body);
    read_notice(body, &task);
    read_held(body);
    assert(read_ack(body, &reason) <= TRY_AGAIN);
    read_task(body, &task);
    assert(ends(task.digest));
    read_finished(body, &end);
    assert(ends(end.outcome) && ends(end.reason) && ends(end.digest));
    read_refused(body, &end);
    assert(ends(end.reason));
    const bool welcome = read_welcome(body, &job);
    assert(ends(job.name) && ends(job.uid));
    assert(!welcome || (fits(job.down) && fits(job.up) && job.batch >= 1));
    return welcome;
}

static void what_is_written_is_read(struct slice bytes) {
    uint8_t room[2 * ROOM];
    struct writer to = {.at = room, .room = sizeof room};
    const uint32_t number = 1 + draw() % 0x1fffffff, shift = draw() % 64;
    const uint64_t value = draw() >> shift;
    put_number(&to, number, value);
    put_double(&to, number, (double)value / 3);
    put_bytes(&to, number, bytes);
    struct slice rest = written(&to);
    struct field field;
    assert(next_field(&rest, &field) && field.number == number && field.value == value);
    assert(next_field(&rest, &field) && as_double(field.value) == (double)value / 3);
    assert(next_field(&rest, &field) && field.bytes.length == bytes.length && rest.length == 0);
    assert(memcmp(field.bytes.at, bytes.at, bytes.length) == 0);
}

int main(int count, char **words) {
    uint8_t sample[ROOM], bytes[ROOM];
    const size_t whole = fread(sample, 1, ROOM, stdin);
    long welcomed = 0;
    assert(count == 3 && whole < ROOM);
    state = 2 * strtoull(words[1], NULL, 10) + 1;
    for (long left = atol(words[2]); left > 0; left--) {
        size_t length = whole;
        memcpy(bytes, sample, whole);
        for (uint64_t times = 1 + draw() % 4; times > 0 && length > 0; times--) {
            length = damage(bytes, length);
        }
        uint8_t *exact = memcpy(malloc(length), bytes, length); /* the sanitizer sees each byte beyond it */
        struct slice message = {exact, length}, body;
        assert(read_message(message, &body) <= REFUSED);
        welcomed += read_as_everything(body);
        read_as_everything(message);
        what_is_written_is_read(message);
        free(exact);
    }
    printf("%ld\n", welcomed);
    return 0;
}
