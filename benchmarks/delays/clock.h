/* Precise waiting, for relay.c and slow_sync.c. Times are microseconds of the monotonic clock. */

#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#define NEVER INT64_MAX

static void fail(const char *what) {
    perror(what);
    exit(1);
}

static int64_t now_us(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (int64_t)t.tv_sec * 1000000 + t.tv_nsec / 1000;
}

/* Returns whether `fd` becomes readable before the time `due`. With a negative `fd`, it only sleeps. */
static int is_readable_before(int fd, int64_t due) {
    int64_t left = due - now_us();
    struct timespec timeout = {left / 1000000, left % 1000000 * 1000};
    return left > 0 && ppoll(&(struct pollfd){fd, POLLIN, 0}, 1, due == NEVER ? NULL : &timeout, NULL) > 0;
}
