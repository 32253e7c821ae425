/* A TCP relay that delays every byte by the same time in each direction, as a long link does.

       relay MICROSECONDS HOST PORT...

   It forwards each PORT of the loopback address HOST to the same port of 127.0.0.1. It neither limits the bandwidth
   nor delays the TCP handshake. It prints a line once it listens, and exits when its standard input ends. */

#define _GNU_SOURCE
#include "clock.h"
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sys/prctl.h>
#include <unistd.h>

#define READ_BYTES (120 * 1024) /* below the size for which malloc maps new pages */

struct chunk {
    struct chunk *next;
    int64_t due;
    ssize_t size; /* 0 at the end of the stream */
    char data[];
};

struct direction {
    int from, to;
};

static int64_t delay_us;

static struct chunk *receive(int fd) {
    int64_t due = now_us() + delay_us;
    struct chunk *chunk = malloc(sizeof *chunk + READ_BYTES);
    if (!chunk) fail("relay: malloc");
    ssize_t size = recv(fd, chunk->data, READ_BYTES, 0);
    *chunk = (struct chunk){NULL, due, size > 0 ? size : 0};
    return realloc(chunk, sizeof *chunk + (size_t)chunk->size);
}

/* Copies one direction until it ends. A receiver that does not read blocks this thread, and so the sender. */
static void *copy(void *argument) {
    struct direction way = *(struct direction *)argument;
    struct chunk *first = NULL, *last = NULL;
    setsockopt(way.to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    while (first || way.from >= 0) {
        if (is_readable_before(way.from, first ? first->due : NEVER)) {
            struct chunk *chunk = receive(way.from);
            *(first ? &last->next : &first) = chunk;
            last = chunk;
            if (!chunk->size) way.from = -1;
        } else if (first) {
            struct chunk *chunk = first;
            if (send(way.to, chunk->data, (size_t)chunk->size, MSG_NOSIGNAL) != chunk->size) way.from = -1;
            first = chunk->next;
            free(chunk);
        }
    }
    shutdown(way.to, SHUT_WR);
    return NULL;
}

static pthread_t start(void *(*run)(void *), void *argument) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, run, argument)) fail("relay: pthread_create");
    return thread;
}

static void *serve(void *argument) {
    int dialer = (int)(intptr_t)argument, target = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address;
    if (getsockname(dialer, (struct sockaddr *)&address, &(socklen_t){sizeof address})) fail("relay: getsockname");
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    if (!connect(target, (struct sockaddr *)&address, sizeof address)) {
        struct direction requests = {dialer, target}, replies = {target, dialer};
        pthread_t other = start(copy, &replies);
        copy(&requests);
        pthread_join(other, NULL);
    }
    close(dialer);
    close(target);
    return NULL;
}

static void *accept_all(void *listener) {
    for (intptr_t fd; (fd = accept((int)(intptr_t)listener, NULL, NULL)) >= 0;) pthread_detach(start(serve, (void *)fd));
    fail("relay: accept");
    return NULL;
}

int main(int count, char **words) {
    if (count < 4) return fputs("usage: relay MICROSECONDS HOST PORT...\n", stderr), 2;
    delay_us = atol(words[1]);
    prctl(PR_SET_TIMERSLACK, 1);
    for (int i = 3; i < count; i++) {
        struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)atoi(words[i]))};
        address.sin_addr.s_addr = inet_addr(words[2]);
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        if (bind(fd, (struct sockaddr *)&address, sizeof address) || listen(fd, SOMAXCONN)) fail("relay: listen");
        start(accept_all, (void *)(intptr_t)fd);
    }
    puts("listening");
    fflush(stdout);
    while (getchar() != EOF) continue;
    return 0;
}
