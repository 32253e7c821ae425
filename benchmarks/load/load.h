/* The interface between main.c and the protocol clients in resp.c and etcd.c. */

#ifndef LOAD_H
#define LOAD_H
#include <stddef.h>
#include <stdint.h>

struct connection {
    int fd;
    long missing;          /* replies outstanding for the current pipeline */
    char *out;             /* the encoded pipeline */
    size_t sent, to_send;
    int waits_to_send;
    double began;          /* when it was sent, in seconds */
    int holds_lock;
    int has_pushed;        /* whether the next command pops from the list of `element` */
    long element;
    /* Parser state for a partially received reply. */
    char head[64];
    size_t head_size;
    long body;             /* bytes still to come */
    long values;           /* etcd: DATA frames whose stream has not ended yet */
    long answered;         /* RESP: the pipelines that have all their replies */
    uint32_t stream;       /* etcd: the most recent stream ID */
};

struct protocol {
    size_t request_bytes_max;                       /* excluding the key and value */
    char *(*greet)(char *at);                       /* writes the connection preface */
    char *(*get)(struct connection *, char *at, const char *key);
    char *(*set)(struct connection *, char *at, const char *key);
    char *(*transaction)(struct connection *, char *at);  /* SETS_IN_EXEC calls of next_write */
    void (*take)(struct connection *, const char *data, size_t size);
};

extern const struct protocol resp, etcd;
extern char *value;       /* the value for the next write, terminated by a zero byte */
extern long value_bytes;  /* its length */
extern long life_ms;      /* TTLs are 50% to 150% of life_ms; 0 means no TTL */
extern int has_wait;      /* whether each pipeline ends with WAIT */
extern int zero_is_error; /* whether the integer reply 0 means that a command failed */

#define SETS_IN_EXEC 5
#define WAIT_COMMAND "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"

void fail(const char *what, const char *detail) __attribute__((noreturn));
const char *next_write(void);  /* fills `value` and returns its key */
void on_answer(struct connection *, long request);  /* a connection's requests are numbered from 0 */
long random_below(long end);
char *put_words(char *at, ...) __attribute__((sentinel));  /* encodes C strings as a RESP command */
void send_now(struct connection *, const char *data, size_t size);
#endif
