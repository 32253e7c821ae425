/* A minimal gRPC client for etcd's Put, Txn and linearizable Range, as etcd's own benchmark sends them. The JSON gateway
   is not used because it costs the server several times as much per request.

   A request is a HEADERS frame and a DATA frame with one message. The header block does not use the dynamic table. A
   successful response is HEADERS, DATA and HEADERS with END_STREAM. An error response has no DATA frame, so the client
   never needs to decode a response.

   Flow control: main.c keeps the bytes in flight within the initial window that every server grants. The client's
   receive window is large enough that it never fills. */

#include "load.h"
#include <stdio.h>
#include <string.h>

#define FRAME_BYTES 9
#define PREFIX_BYTES 5 /* of a gRPC message */
#define MESSAGE_BYTES_MAX 16384
#define PING_BYTES 8
enum type { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW_UPDATE = 8 };
enum flag { END_STREAM = 1, ACK = 1, END_HEADERS = 4 };

/* HPACK fields without indexing. A name is a static table index or a literal. Literals are length-prefixed. */
static const char HEADER_BLOCK[] =
    "\x83\x86"                                                /* :method POST, :scheme http */
    "\x01\x09" "localhost"                                    /* :authority */
    "\x0f\x10\x10" "application/grpc"                         /* content-type */
    "\x00\x02" "te" "\x08" "trailers";

static char *put_number(char *at, uint32_t number, int bytes) {
    for (int i = bytes - 1; i >= 0; i--) *at++ = (char)(number >> (8 * i));
    return at;
}

static char *put_frame(char *at, size_t size, enum type type, int flags, uint32_t stream) {
    at = put_number(at, (uint32_t)size, 3);
    *at++ = (char)type;
    *at++ = (char)flags;
    return put_number(at, stream, 4);
}

static char *put_field(char *at, int number, const char *bytes, size_t size) {
    *at++ = (char)(number << 3 | 2);
    size_t left = size;
    for (; left > 127; left >>= 7) *at++ = (char)(left | 128);
    *at++ = (char)left;
    memcpy(at, bytes, size);
    return at + size;
}

static char *greet(char *at) {
    at += sprintf(at, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    at = put_frame(at, 0, SETTINGS, 0, 0);
    at = put_frame(at, 4, WINDOW_UPDATE, 0, 0);
    return put_number(at, 1 << 30, 4);
}

static char *put_call(struct connection *c, char *at, const char *path, const char *message, const char *end) {
    size_t size = (size_t)(end - message);
    size_t path_size = (size_t)sprintf(at + FRAME_BYTES, "\x04%c%s", (int)strlen(path), path); /* :path */
    size_t header_size = path_size + sizeof HEADER_BLOCK - 1;
    memcpy(at + FRAME_BYTES + path_size, HEADER_BLOCK, sizeof HEADER_BLOCK - 1);
    c->stream = c->stream ? c->stream + 2 : 1;
    at = put_frame(at, header_size, HEADERS, END_HEADERS, c->stream) + header_size;
    at = put_frame(at, PREFIX_BYTES + size, DATA, END_STREAM, c->stream);
    *at++ = 0; /* not compressed */
    return (char *)memcpy(put_number(at, (uint32_t)size, 4), message, size) + size;
}

static char *put_pair(char *at, const char *key) {
    return put_field(put_field(at, 1, key, strlen(key)), 2, value, (size_t)value_bytes);
}

static char *set(struct connection *c, char *at, const char *key) {
    char message[MESSAGE_BYTES_MAX];
    return put_call(c, at, "/etcdserverpb.KV/Put", message, put_pair(message, key));
}

static char *get(struct connection *c, char *at, const char *key) {
    char message[MESSAGE_BYTES_MAX];
    return put_call(c, at, "/etcdserverpb.KV/Range", message, put_field(message, 1, key, strlen(key)));
}

static char *transaction(struct connection *c, char *at) {
    char message[MESSAGE_BYTES_MAX], operation[MESSAGE_BYTES_MAX], pair[MESSAGE_BYTES_MAX], key[64], *end = message;
    for (int i = 0; i < SETS_IN_EXEC; i++) {
        snprintf(key, sizeof key, "%s%d", next_write(), i); /* etcd refuses to write a key twice in a transaction. */
        size_t size = (size_t)(put_pair(pair, key) - pair);
        size = (size_t)(put_field(operation, 2, pair, size) - operation); /* RequestOp.request_put */
        end = put_field(end, 2, operation, size);                         /* TxnRequest.success */
    }
    return put_call(c, at, "/etcdserverpb.KV/Txn", message, end);
}

/* Handles a complete frame. `payload` holds at most its first PING_BYTES bytes. */
static void take_frame(struct connection *c, enum type type, int flags, long stream, const char *payload) {
    char answer[FRAME_BYTES + PING_BYTES];
    if (type == RST_STREAM || type == GOAWAY) fail("refused", "etcd ended a stream or the connection");
    if (type == DATA) c->values++;
    if (type == HEADERS && flags & END_STREAM) {
        c->missing--;
        if (c->values-- == 0) fail("refused", "etcd answered with an error");
        on_answer(c, stream / 2);
    }
    if (type == SETTINGS && !(flags & ACK)) {
        put_frame(answer, 0, SETTINGS, ACK, 0);
        send_now(c, answer, FRAME_BYTES);
    }
    if (type == PING && !(flags & ACK)) {
        memcpy(put_frame(answer, PING_BYTES, PING, ACK, 0), payload, PING_BYTES);
        send_now(c, answer, sizeof answer);
    }
}

static size_t keep(struct connection *c, const char *data, size_t size, size_t wanted) {
    size_t n = c->head_size >= wanted ? 0 : wanted - c->head_size;
    if (n > size) n = size;
    memcpy(c->head + c->head_size, data, n);
    c->head_size += n;
    return n;
}

static void take(struct connection *c, const char *data, size_t size) {
    const unsigned char *head = (unsigned char *)c->head;
    while (size) {
        if (c->head_size < FRAME_BYTES) {
            size_t n = keep(c, data, size, FRAME_BYTES);
            data += n;
            size -= n;
            if (c->head_size < FRAME_BYTES) return;
            c->body = head[0] << 16 | head[1] << 8 | head[2];
        }
        size_t n = size < (size_t)c->body ? size : (size_t)c->body;
        keep(c, data, n, FRAME_BYTES + PING_BYTES);
        data += n;
        size -= n;
        c->body -= (long)n;
        if (c->body) return;
        c->head_size = 0;
        take_frame(c, head[3], head[4], head[5] << 24 | head[6] << 16 | head[7] << 8 | head[8], c->head + FRAME_BYTES);
    }
}

const struct protocol etcd = {256, greet, get, set, transaction, take};
