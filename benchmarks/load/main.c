/* A load generator for all benchmarked servers. It is written in C to leave most of the CPU to them.

       load [-c CLIENTS] [-p PIPELINE] [-s SECONDS | -n COUNT] [-d VALUE_BYTES] [-k KEYS] [-f FIRST] [-t MILLISECONDS]
            [-e SHA1] [-o TASKS | -r RATE] COMMAND PORT...

   COMMAND   set        SET a random key among the first KEYS keys
             set-ex     like set, with a random TTL of 50% to 150% of MILLISECONDS
             incr       INCR a random key
             hset       HSET a random field among KEYS fields, ten to a hash
             lpush      LPUSH a value to a random list among KEYS / 100 lists
             push-pop   alternately like lpush, and RPOP from the same list, so that every pop finds an element
             sadd       SADD a value to a random set among KEYS / 100 sets
             zadd       like sadd, for sorted sets, with a random score
             xadd       like sadd, for streams, with one field and a generated ID
             limit      call the rate limiter SHA1 with a random key and a window of one hour
             exec       MULTI, five SETs and EXEC, sent together
             lock       alternately acquire the connection's own lock with SET NX PX and release it with EVALSHA SHA1
             get        GET a random key
             get-set    like get or set, at random
             ping-set   PING and a SET, sent together
             put, range, range-put, txn   like set, get, get-set and exec, for etcd (gRPC)
             'A B ...'  any command, in which @ is a random key and <N> is a random number below N
             ...-wait   a RESP write with `WAIT 1 0` after each pipeline, so that the server waits for a replica
   -n COUNT  write COUNT keys once each, from key number FIRST, instead of running for SECONDS (set, set-ex, put, @);
             with lpush, fill COUNT / 100 lists with 100 elements each
   -o TASKS  share one connection among TASKS tasks, each of which waits only for the reply to its own command
   -r RATE   send RATE commands a second on one connection, at random times and without waiting for replies

   Otherwise, each connection sends a pipeline and waits for all replies before it sends the next. Connections are
   assigned to the ports round-robin. A timed run starts with an uncounted warm-up of 10% of SECONDS, at most 0.5 s.
   SIGTERM ends a timed run early.

   Keys are numbered from 0, and the numbers are scrambled so that keys are not written in sorted order. Keys have 10
   to 22 bytes, and values 50% to 150% of VALUE_BYTES, as defined in ../keys.py. Every value is unique: it starts with
   the run ID (16 hex digits), a colon, the write number (12 digits) and a colon.

   The output is one JSON object. `acknowledged` counts the values written, including the warm-up (0 for hset).
   `per_second` excludes the warm-up and WAIT. Latencies are per pipeline, in milliseconds. `percentiles_ms` lists
   percentiles 0, 1, 2 ... 99, 99.5, 99.9 and 100.

   Exit code 0 means that every write was acknowledged. On an error reply, or if WAIT reports no replica, the program
   prints the reason and exits with 1. */

#define _GNU_SOURCE
#include "load.h"
#include <arpa/inet.h>
#include <errno.h>
#include <math.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define PORTS_MAX 16
#define READ_BYTES (256 * 1024)
#define VALUE_BYTES_MIN 64         /* the shortest value must hold the run ID and the write number */
#define ANSWERS_MAX 256            /* limit on queued bytes of protocol acknowledgments */
#define ETCD_IN_FLIGHT_BYTES_MAX 32768
#define ETCD_VALUE_BYTES_MAX 16000  /* must fit in one HTTP/2 frame */
#define SILENCE_MS 60000
#define KEY_PADDING_MAX 12
#define KEY_BYTES_MAX (10 + KEY_PADDING_MAX)
#define SHARED_REQUESTS_MAX 65536  /* in flight with -o or -r */
#define FIELDS_PER_HASH 10
#define KEYS_PER_COLLECTION 100

char *value;
long value_bytes, life_ms;
int has_wait, zero_is_error;

static const char *script_sha = "", *template = "";
static const struct protocol *protocol = &resp;
static int poll_fd;
static long value_bytes_mean = 64, value_bytes_max;
static char *(*put_command)(struct connection *, char *);
static long replies = 1;  /* replies per command */
static long values = 1;   /* values per command */
static long tasks, rate;
static long pipeline = 1, keys = 100000, count, next_key, writes;
static uint64_t run, random_state;
static uint32_t *times_us;
static size_t times_count, times_size;
static volatile sig_atomic_t is_over;

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

void fail(const char *what, const char *detail) {
    fprintf(stderr, "load: %s: %s\n", what, detail);
    exit(1);
}

long random_below(long end) {
    random_state ^= random_state << 13;
    random_state ^= random_state >> 7;
    random_state ^= random_state << 17;
    return (long)(random_state % (uint64_t)end);
}

static void note_time(double seconds) {
    if (times_count == times_size) {
        times_size = times_size ? 2 * times_size : 1 << 16;
        times_us = realloc(times_us, times_size * sizeof *times_us);
        if (!times_us) fail("realloc", "out of memory");
    }
    times_us[times_count++] = (uint32_t)(seconds * 1e6);
}

static void flush_out(struct connection *c) {
    while (c->sent < c->to_send) {
        ssize_t n = send(c->fd, c->out + c->sent, c->to_send - c->sent, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (n < 0 && errno != EAGAIN) fail("send", strerror(errno));
        if (n < 0) break;
        c->sent += (size_t)n;
    }
    if (c->waits_to_send != (c->sent < c->to_send)) {
        c->waits_to_send = c->sent < c->to_send;
        struct epoll_event event = {.events = EPOLLIN | (c->waits_to_send ? EPOLLOUT : 0), .data.ptr = c};
        epoll_ctl(poll_fd, EPOLL_CTL_MOD, c->fd, &event);
    }
}

void send_now(struct connection *c, const char *data, size_t size) {
    static size_t unasked;
    if (c->sent == c->to_send) c->sent = c->to_send = unasked = 0;
    if ((unasked += size) > ANSWERS_MAX) fail("send", "the server is not reading acknowledgments");
    memcpy(c->out + c->to_send, data, size);
    c->to_send += size;
    flush_out(c);
}

/* Permutes the 30-bit numbers. The factor is 3^18. */
static long scatter(long number) { return number * 387420489L % (1L << 30); }

/* Writes a key to `key`, which has space for KEY_BYTES_MAX + 1 bytes. `kind` has three letters. */
static const char *key_name(char *key, const char *kind, long number) {
    long scattered = scatter(number), padding = scattered % (KEY_PADDING_MAX + 1);
    char *at = stpcpy(stpcpy(key, kind), ":");
    for (int shift = 25; shift >= 0; shift -= 5) *at++ = "0123456789abcdefghijklmnopqrstuv"[scattered >> shift & 31];
    memset(at, '-', (size_t)padding);
    at[padding] = 0;
    return key;
}

static long next_number(void) { return count ? next_key++ : random_below(keys); }

static const char *next_name(const char *kind) {
    static char key[KEY_BYTES_MAX + 1];
    return key_name(key, kind, next_number());
}

static const char *collection_name(const char *kind, long number) {
    static char key[KEY_BYTES_MAX + 1];
    return key_name(key, kind, number / KEYS_PER_COLLECTION);
}

static void next_value(void) {
    char mark[64];
    long half = value_bytes_mean / 2;
    value[value_bytes] = 'x';
    value_bytes = value_bytes_mean - half + scatter(scatter(writes)) % (2 * half + 1);
    value[value_bytes] = 0;
    memcpy(value, mark, (size_t)snprintf(mark, sizeof mark, "%016llx:%012ld:", (unsigned long long)run, writes++));
}

const char *next_write(void) {
    next_value();
    return next_name("key");
}

static char *put_set(struct connection *c, char *at) { return protocol->set(c, at, next_write()); }

static char *put_get(struct connection *c, char *at) { return protocol->get(c, at, next_name("key")); }

static char *put_get_or_set(struct connection *c, char *at) { return random_below(2) ? put_get(c, at) : put_set(c, at); }

static char *put_ping_and_set(struct connection *c, char *at) { return put_set(c, put_words(at, "PING", NULL)); }

static char *put_template(struct connection *c, char *at) {
    (void)c;
    char word[KEY_BYTES_MAX * strlen(template)], *end = word;
    int words = 1;
    for (const char *from = template; *from; from++) words += *from == ' ';
    at += sprintf(at, "*%d\r\n", words);
    for (char *from = (char *)template; words; from++) {
        if (*from == '@') end = stpcpy(end, next_name("key"));
        else if (*from == '<') end += sprintf(end, "%ld", random_below(strtol(from + 1, &from, 10)));
        else if (*from && *from != ' ') *end++ = *from;
        else {
            at += sprintf(at, "$%d\r\n%.*s\r\n", (int)(end - word), (int)(end - word), word);
            end = word;
            words--;
        }
    }
    return at;
}

static char *put_incr(struct connection *c, char *at) {
    (void)c;
    return put_words(at, "INCR", next_name("sum"), NULL);
}

static char *put_hset(struct connection *c, char *at) {
    (void)c;
    char key[KEY_BYTES_MAX + 1], field[KEY_BYTES_MAX + 1];
    long number = random_below(keys);
    next_value();
    key_name(key, "map", number / FIELDS_PER_HASH);
    return put_words(at, "HSET", key, key_name(field, "fld", number % FIELDS_PER_HASH), value, NULL);
}

static char *put_lpush(struct connection *c, char *at) {
    next_value();
    c->element = next_number();
    return put_words(at, "LPUSH", collection_name("lst", c->element), value, NULL);
}

static char *put_push_or_pop(struct connection *c, char *at) {
    c->has_pushed = !c->has_pushed;
    return c->has_pushed ? put_lpush(c, at) : put_words(at, "RPOP", collection_name("lst", c->element), NULL);
}

static char *put_sadd(struct connection *c, char *at) {
    (void)c;
    next_value();
    return put_words(at, "SADD", collection_name("set", next_number()), value, NULL);
}

static char *put_zadd(struct connection *c, char *at) {
    (void)c;
    char score[48];
    snprintf(score, sizeof score, "%ld.%03ld", random_below(1000000), random_below(1000));
    next_value();
    return put_words(at, "ZADD", collection_name("zst", next_number()), score, value, NULL);
}

static char *put_xadd(struct connection *c, char *at) {
    (void)c;
    next_value();
    return put_words(at, "XADD", collection_name("stm", next_number()), "*", "data", value, NULL);
}

static char *put_limit(struct connection *c, char *at) {
    (void)c;
    return put_words(at, "EVALSHA", script_sha, "1", next_name("lim"), "3600000", NULL);
}

static char *put_exec(struct connection *c, char *at) { return protocol->transaction(c, at); }

static char *put_lock(struct connection *c, char *at) {
    char name[KEY_BYTES_MAX + 1];
    key_name(name, "lck", c->fd);
    c->holds_lock = !c->holds_lock;
    if (c->holds_lock) return put_words(at, "SET", name, "token", "NX", "PX", "60000", NULL);
    return put_words(at, "EVALSHA", script_sha, "1", name, "token", NULL);
}

static void send_pipeline(struct connection *c, char *at) {
    c->missing = count && next_key + pipeline > keys ? keys - next_key : pipeline;
    for (long i = 0, commands = c->missing; i < commands; i++) at = put_command(c, at);
    c->missing *= replies;
    if (has_wait) {
        at += sprintf(at, WAIT_COMMAND);
        c->missing++;
    }
    c->sent = 0;
    c->to_send = (size_t)(at - c->out);
    c->began = now();
    flush_out(c);
}

static int dial(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof address)) fail("connect", strerror(errno));
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return fd;
}

static struct connection *make_connection(int port) {
    struct connection *c = calloc(1, sizeof *c);
    size_t bytes = (size_t)(pipeline * values) * ((size_t)value_bytes_max + protocol->request_bytes_max);
    bytes += (size_t)pipeline * KEY_BYTES_MAX * strlen(template);
    c->fd = dial(port);
    c->out = malloc(bytes + sizeof WAIT_COMMAND + 2 * ANSWERS_MAX);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = c};
    epoll_ctl(poll_fd, EPOLL_CTL_ADD, c->fd, &event);
    return c;
}

static int has_more(double time, double end) {
    return count ? next_key < keys : time < end && !is_over;
}

static void receive(struct connection *c) {
    static char data[READ_BYTES];
    ssize_t n = recv(c->fd, data, sizeof data, MSG_DONTWAIT);
    if (n < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (n <= 0) fail("connection", n ? strerror(errno) : "closed by the server");
    protocol->take(c, data, (size_t)n);
}

/* Runs until every request has a reply. Returns the number of counted commands. `*last` is the last reply's time. */
static long answer_all(long busy, double count_from, double end, double *last) {
    struct epoll_event events[256];
    long done = 0;
    while (busy) {
        int ready = epoll_wait(poll_fd, events, 256, SILENCE_MS);
        if (ready == 0) fail("timeout", "no reply for 60 seconds");
        for (int i = 0; i < ready; i++) {
            struct connection *c = events[i].data.ptr;
            if (events[i].events & EPOLLOUT) flush_out(c);
            if (!(events[i].events & (EPOLLIN | EPOLLHUP))) continue;
            receive(c);
            if (c->missing || !c->began) continue;
            *last = now();
            if (*last >= count_from && *last < end) {
                done += pipeline;
                note_time(*last - c->began);
            }
            if (has_more(*last, end)) send_pipeline(c, c->out);
            else c->began = 0, busy--;
        }
    }
    return done;
}

/* The connection of -o and -r. `began` has the time of each request in flight, or 0 during the warm-up. */
static struct {
    double began[SHARED_REQUESTS_MAX];
    long sent, in_flight;
} shared;

void on_answer(struct connection *c, long request) {
    if (!tasks && !rate) return;
    double began = shared.began[request % SHARED_REQUESTS_MAX];
    if (began) note_time(now() - began);
    shared.in_flight--;
    c->missing = replies + has_wait;
}

static void send_request(struct connection *c, double began) {
    if (c->waits_to_send || ++shared.in_flight > SHARED_REQUESTS_MAX) fail("send", "the server does not keep up");
    long missing = shared.sent ? c->missing : replies + has_wait; /* It belongs to the oldest request. */
    send_pipeline(c, shared.sent ? c->out : protocol->greet(c->out));
    c->missing = missing;
    shared.began[shared.sent++ % SHARED_REQUESTS_MAX] = began;
}

/* Like answer_all, for -o and -r. Every request that is sent after the warm-up counts, however late its reply is. */
static long share_connection(struct connection *c, double count_from, double end, double *last) {
    for (double due = now(); has_more(*last = now(), end) || shared.in_flight;) {
        int is_sending = has_more(*last, end), is_timed = is_sending && rate;
        if (is_sending && (rate ? due <= *last : shared.in_flight < tasks)) {
            send_request(c, *last < count_from ? 0 : rate ? due : *last);
            if (rate) due -= log((double)(1 + random_below(1000000)) / 1e6) / (double)rate; /* Poisson arrivals */
            continue;
        }
        double wait = is_timed ? due - *last : SILENCE_MS / 1000;
        struct timespec timeout = {(time_t)wait, (long)(fmod(wait, 1) * 1e9)};
        if (ppoll(&(struct pollfd){c->fd, POLLIN, 0}, 1, &timeout, NULL)) receive(c);
        else if (!is_timed) fail("timeout", "no reply for 60 seconds");
    }
    return (long)times_count;
}

static int compare(const void *a, const void *b) {
    uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

static double percentile_ms(double percent) {
    size_t at = (size_t)(percent / 100 * (double)times_count);
    return times_count ? times_us[at < times_count ? at : times_count - 1] / 1000.0 : 0;
}

static void print_result(long done, double seconds) {
    qsort(times_us, times_count, sizeof *times_us, compare);
    printf("{\"run\": \"%016llx\", \"acknowledged\": %ld, \"per_second\": %.1f, \"seconds\": %.4f, ",
           (unsigned long long)run, put_command == put_hset ? 0 : writes, (double)done / seconds, seconds);
    printf("\"p50_ms\": %.3f, \"p95_ms\": %.3f, \"p99_ms\": %.3f, \"max_ms\": %.3f, \"percentiles_ms\": [",
           percentile_ms(50), percentile_ms(95), percentile_ms(99), percentile_ms(100));
    for (int percent = 0; percent < 100; percent++) printf("%.3f, ", percentile_ms(percent));
    printf("%.3f, %.3f, %.3f]}\n", percentile_ms(99.5), percentile_ms(99.9), percentile_ms(100));
}

static void read_command(char *word) {
    char *end = strstr(word, "-wait");
    if ((has_wait = end != NULL)) *end = 0;
    if (!strcmp(word, "set") || !strcmp(word, "set-ex")) put_command = put_set;
    if (!strcmp(word, "incr")) put_command = put_incr;
    if (!strcmp(word, "hset")) put_command = put_hset;
    if (!strcmp(word, "lpush")) put_command = put_lpush;
    if (!strcmp(word, "push-pop")) put_command = put_push_or_pop;
    if (!strcmp(word, "sadd")) put_command = put_sadd, zero_is_error = 1;
    if (!strcmp(word, "zadd")) put_command = put_zadd, zero_is_error = 1;
    if (!strcmp(word, "xadd")) put_command = put_xadd;
    if (!strcmp(word, "limit")) put_command = put_limit;
    if (!strcmp(word, "exec")) put_command = put_exec, replies = SETS_IN_EXEC + 2;
    if (!strcmp(word, "lock")) put_command = put_lock, zero_is_error = 1;
    if (!strcmp(word, "get")) put_command = put_get;
    if (!strcmp(word, "put")) put_command = put_set, protocol = &etcd;
    if (!strcmp(word, "get-set")) put_command = put_get_or_set;
    if (!strcmp(word, "ping-set")) put_command = put_ping_and_set, replies = 2;
    if (!strcmp(word, "range")) put_command = put_get, protocol = &etcd;
    if (!strcmp(word, "range-put")) put_command = put_get_or_set, protocol = &etcd;
    if (!strcmp(word, "txn")) put_command = put_exec, protocol = &etcd;
    if (strchr(word, ' ')) put_command = put_template, template = word;
    if (put_command == put_exec) values = SETS_IN_EXEC;
    if (!put_command) fail("usage", "unknown COMMAND; see the comment at the top of main.c");
    if (strcmp(word, "set-ex")) life_ms = 0;
    else if (life_ms < 1) fail("usage", "set-ex requires -t");
}

static void on_sigterm(int number) {
    (void)number;
    is_over = 1;
}

int main(int words_count, char **words) {
    long clients = 1, first = 0;
    double seconds = 1;
    for (int option; (option = getopt(words_count, words, "c:p:s:n:d:k:f:t:e:o:r:")) != -1;) {
        if (option == 'c') clients = atol(optarg);
        if (option == 'p') pipeline = atol(optarg);
        if (option == 's') seconds = atof(optarg);
        if (option == 'n') count = atol(optarg);
        if (option == 'd') value_bytes_mean = atol(optarg);
        if (option == 'k') keys = atol(optarg);
        if (option == 'f') first = atol(optarg);
        if (option == 't') life_ms = atol(optarg);
        if (option == 'e') script_sha = optarg;
        if (option == 'o') tasks = atol(optarg);
        if (option == 'r') rate = atol(optarg);
        if (option == '?') fail("usage", "see the comment at the top of main.c");
    }
    if (words_count - optind < 2 || words_count - optind > PORTS_MAX) fail("usage", "expected COMMAND PORT...");
    read_command(words[optind++]);
    if (clients < 1 || pipeline < 1 || keys < 1 || count < 0) fail("usage", "a number is out of range");
    if (count && put_command != put_set && put_command != put_lpush && !strchr(template, '@'))
        fail("usage", "this COMMAND does not take -n");
    if ((tasks || rate) && (clients > 1 || pipeline > 1 || count)) fail("usage", "-o and -r exclude -c, -p and -n");
    if (value_bytes_mean < VALUE_BYTES_MIN) fail("usage", "VALUE_BYTES must be at least 64");
    value_bytes_max = value_bytes_mean + value_bytes_mean / 2;
    long command_bytes = values * value_bytes_max, in_flight_bytes = (tasks ? tasks : pipeline) * command_bytes;
    if (protocol == &etcd && (command_bytes > ETCD_VALUE_BYTES_MAX || in_flight_bytes > ETCD_IN_FLIGHT_BYTES_MAX))
        fail("usage", "the value or pipeline is too large for this etcd client");
    if (getrandom(&run, sizeof run, 0) != sizeof run) fail("random", strerror(errno));
    random_state = run | 1;
    next_key = first;
    if (count) keys = first + count;
    value = memset(malloc((size_t)value_bytes_max + 1), 'x', (size_t)value_bytes_max + 1);
    sigaction(SIGTERM, &(struct sigaction){.sa_handler = on_sigterm}, NULL);

    poll_fd = epoll_create1(EPOLL_CLOEXEC);
    struct connection **all = calloc((size_t)clients, sizeof *all);
    for (long i = 0; i < clients; i++) all[i] = make_connection(atoi(words[optind + i % (words_count - optind)]));
    double begin = now(), before = seconds / 10 < 0.5 ? seconds / 10 : 0.5;
    double count_from = count ? begin : begin + before, end = count ? 1e300 : count_from + seconds, last = begin;
    long busy = 0, is_shared = tasks || rate;
    for (; !is_shared && busy < clients && has_more(begin, end); busy++)
        send_pipeline(all[busy], protocol->greet(all[busy]->out));
    long done = is_shared ? share_connection(all[0], count_from, end, &last) : answer_all(busy, count_from, end, &last);
    /* With -n, the last pipeline may be shorter. A timed run may have been ended early by SIGTERM. */
    print_result(count ? count : done, (count || last < end ? last : end) - count_from);
    return 0;
}
