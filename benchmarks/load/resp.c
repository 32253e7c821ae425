/* A RESP client for kvnode, Redis and Valkey. */

#include "load.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static char *greet(char *at) { return at; }

char *put_words(char *at, ...) {
    va_list words, again;
    int count = 0;
    va_start(words, at);
    va_copy(again, words);
    while (va_arg(words, const char *)) count++;
    at += sprintf(at, "*%d\r\n", count);
    for (const char *word; (word = va_arg(again, const char *));) at += sprintf(at, "$%zu\r\n%s\r\n", strlen(word), word);
    va_end(words);
    va_end(again);
    return at;
}

static char *get(struct connection *c, char *at, const char *key) {
    (void)c;
    return at + sprintf(at, "*2\r\n$3\r\nGET\r\n$%zu\r\n%s\r\n", strlen(key), key);
}

static char *set(struct connection *c, char *at, const char *key) {
    (void)c;
    at += sprintf(at, "*%d\r\n$3\r\nSET\r\n$%zu\r\n%s\r\n$%ld\r\n", life_ms ? 5 : 3, strlen(key), key, value_bytes);
    memcpy(at, value, (size_t)value_bytes);
    memcpy(at + value_bytes, "\r\n", 2);
    at += value_bytes + 2;
    if (!life_ms) return at;
    char life[24];
    int size = snprintf(life, sizeof life, "%ld", life_ms / 2 + random_below(life_ms));
    return at + sprintf(at, "$2\r\nPX\r\n$%d\r\n%s\r\n", size, life);
}

static char *transaction(struct connection *c, char *at) {
    at = put_words(at, "MULTI", NULL);
    for (int i = 0; i < SETS_IN_EXEC; i++) at = set(c, at, next_write());
    return put_words(at, "EXEC", NULL);
}

static void count_reply(struct connection *c) {
    if (!--c->missing) on_answer(c, c->answered++);
}

/* Handles one reply line, without its CRLF. WAIT's reply is the last of its pipeline. */
static void take_line(struct connection *c, const char *line) {
    if (line[0] == '-') fail("refused", line);
    if (line[0] == ':' && line[1] == '0' && (zero_is_error || (has_wait && c->missing == 1)))
        fail("refused", "0: WAIT found no replica, the lock was not held, or the member was not new");
    if (line[0] == '$' && line[1] != '-')
        c->body = atol(line + 1) + 2;
    else if (line[0] == '*' && atol(line + 1) > 0)
        c->missing += atol(line + 1) - 1;
    else
        count_reply(c);
}

static void take(struct connection *c, const char *data, size_t size) {
    while (size) {
        if (c->body) {
            size_t n = size < (size_t)c->body ? size : (size_t)c->body;
            c->body -= (long)n;
            data += n;
            size -= n;
            if (!c->body) count_reply(c);
            continue;
        }
        const char *end = memchr(data, '\n', size);
        size_t n = end ? (size_t)(end - data) + 1 : size;
        size_t room = sizeof c->head - 1 - c->head_size;
        memcpy(c->head + c->head_size, data, n < room ? n : room);
        c->head_size += n < room ? n : room;
        data += n;
        size -= n;
        if (end) {
            c->head[c->head_size] = 0;
            c->head[strcspn(c->head, "\r\n")] = 0;
            c->head_size = 0;
            take_line(c, c->head);
        }
    }
}

const struct protocol resp = {160, greet, get, set, transaction, take};
