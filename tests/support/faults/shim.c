/* Injects disk, connection and clock faults into a node. It is loaded with LD_PRELOAD and intercepts calls to libc.

   SHIM_ROOT         The real path of the data directory. Calls on other files pass through.
   SHIM_RULES        The rules file. It is reloaded whenever it changes, which resets all counters. It may be missing.
   SHIM_CLIENT_PORT  The node's client port.

   Each applied rule is logged to SHIM_RULES + ".fired", for example "fdatasync 00000000000000000001.log call=3 …".

   Each line of the rules file is one rule:

       OPERATION PATH [n=N | from=N] [delay_ms=N] [short=N] [ENAME] [lose] [crash=before | crash=after]

   OPERATION  One of: open close pread pwrite write fsync fdatasync ftruncate rename unlink mkdir. `*` matches all of
              these, and `sync` matches fsync and fdatasync. TCP connections have send and recv; a recv counts only
              if it returns data.
   PATH       A substring of the path within the data directory, which itself is "/". `*` matches any path, and `$`
              anchors the end, as in `.log$`. A rename has the path of its target.
              A connection's path is "client" or "member/TYPE/TYPE/…". The types are the numbers of the messages in
              this call (kvnode/node/peers/wire.py), provided that its data starts at a frame boundary.
   n, from    Apply to the N-th matching call, or to that call and all later ones. The default is every call.
   delay_ms   Sleep before the call.
   short      Write or read only the first N bytes, and return N. `short=-N` omits the last N bytes.
   ENAME      Skip the call and fail with one of: EIO ENOSPC EDQUOT EFBIG EROFS EACCES EMFILE.
   lose       At the crash or before the error, discard all unsynced writes to open files. Each file gets back the
              length and contents that it had at its last sync.
   crash      Kill the process with SIGKILL before or after the call, which may be a short one.

   Rules for connections support only delay_ms and crash. Every matching rule counts a call, and the first one that is
   due is applied. A rule without an effect only logs the call.

       clock wall [offset_ms=N] [rate=R]

   shifts the wall clock by N ms, and from then on advances it by R seconds per second. The monotonic clock is not
   affected. (libfaketime can do this too, but it also intercepts blocking calls, which disturbs the node.)

   SIGUSR2 simulates a power failure at any moment, like a rule with `lose` and `crash`. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define RULES_MAX 64
#define RULES_BYTES_MAX 16384
#define FILES_MAX 1024
#define NOT_SHORT LONG_MAX
#define REAL(name) ({ static __typeof__(&name) real; if (!real) real = dlsym(RTLD_NEXT, #name); real; })

enum crash { NONE, BEFORE, AFTER };

struct rule {
    char operation[16], path[64], text[160];
    long n, from, calls; /* `calls` counts the matching calls. */
    long delay_ms, short_bytes, offset_ms;
    double rate;
    int error, lose;
    enum crash crash;
};

static const struct { const char *name; int number; } ERRORS[] = {
    {"EIO", EIO}, {"ENOSPC", ENOSPC}, {"EDQUOT", EDQUOT}, {"EFBIG", EFBIG},
    {"EROFS", EROFS}, {"EACCES", EACCES}, {"EMFILE", EMFILE},
};

static const char *root, *rules_path;
static int client_port;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER; /* Protects all variables below. */
static struct rule rules[RULES_MAX];
static int rule_count, synced_count, has_connection_rules;
static struct timespec read_at; /* when the rules were loaded, by the real wall clock */
static struct stat seen; /* the rules file when it was loaded */
static struct { dev_t device; ino_t file; off_t size; } synced[FILES_MAX]; /* sizes when they were last synced */
static struct overwrite {
    dev_t device;
    ino_t file;
    off_t offset;
    size_t size;
    struct overwrite *before;
    char data[];
} *overwrites; /* the synced data that has been overwritten since, newest first */

/* Block signals while holding the mutex, because a signal handler may call write. */
static void lock_state(sigset_t *before)
{
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, before);
    pthread_mutex_lock(&mutex);
}

static void unlock_state(const sigset_t *before)
{
    pthread_mutex_unlock(&mutex);
    pthread_sigmask(SIG_SETMASK, before, NULL);
}

static int is_inside(const char *path)
{
    size_t length = root ? strlen(root) : 0;
    return length && rules_path && !strncmp(path, root, length) && (!path[length] || path[length] == '/');
}

static void path_of(int fd, char *path)
{
    char link[32];
    int errno_before = errno;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, PATH_MAX - 1);
    path[size < 0 ? 0 : size] = 0;
    errno = errno_before;
}

/* Open a second descriptor for the same file. */
static int open_again(int fd, int flags)
{
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return REAL(open)(link, flags | O_CLOEXEC);
}

/* The rules */

static void parse_word(struct rule *rule, const char *word)
{
    if (sscanf(word, "n=%ld", &rule->n) == 1 || sscanf(word, "from=%ld", &rule->from) == 1
        || sscanf(word, "delay_ms=%ld", &rule->delay_ms) == 1 || sscanf(word, "short=%ld", &rule->short_bytes) == 1
        || sscanf(word, "offset_ms=%ld", &rule->offset_ms) == 1 || sscanf(word, "rate=%lf", &rule->rate) == 1)
        return;
    rule->lose |= !strcmp(word, "lose");
    if (!strcmp(word, "crash=before") || !strcmp(word, "crash=after"))
        rule->crash = strcmp(word, "crash=before") ? AFTER : BEFORE;
    for (size_t i = 0; i < sizeof ERRORS / sizeof *ERRORS; i++)
        if (!strcmp(word, ERRORS[i].name))
            rule->error = ERRORS[i].number;
    if (!rule->lose && !rule->crash && !rule->error) {
        fprintf(stderr, "shim.c: %s: %s is not understood\n", rules_path, word);
        abort();
    }
}

static void parse_line(char *line)
{
    struct rule *rule = &rules[rule_count];
    char *rest, *word, *path;
    *rule = (struct rule){.short_bytes = NOT_SHORT, .rate = 1};
    snprintf(rule->text, sizeof rule->text, "%s", line);
    word = strtok_r(line, " ", &rest);
    path = strtok_r(NULL, " ", &rest);
    if (!word || !path || rule_count == RULES_MAX)
        return;
    snprintf(rule->operation, sizeof rule->operation, "%s", word);
    snprintf(rule->path, sizeof rule->path, "%s", path);
    while ((word = strtok_r(NULL, " ", &rest)))
        parse_word(rule, word);
    rule_count++;
    has_connection_rules |= !strcmp(rule->operation, "send") || !strcmp(rule->operation, "recv");
}

static void read_rules(void)
{
    static char text[RULES_BYTES_MAX];
    struct stat now = {0};
    if (stat(rules_path, &now) == 0 && now.st_ino == seen.st_ino && now.st_size == seen.st_size
        && now.st_mtim.tv_sec == seen.st_mtim.tv_sec && now.st_mtim.tv_nsec == seen.st_mtim.tv_nsec)
        return;
    seen = now;
    rule_count = has_connection_rules = 0;
    REAL(clock_gettime)(CLOCK_REALTIME, &read_at);
    int fd = REAL(open)(rules_path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return;
    ssize_t size = REAL(read)(fd, text, sizeof text - 1);
    REAL(close)(fd);
    text[size < 0 ? 0 : size] = 0;
    char *rest;
    for (char *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest))
        parse_line(line);
}

static int matches(const struct rule *rule, const char *operation, const char *path)
{
    int is_sync = !strcmp(operation, "fsync") || !strcmp(operation, "fdatasync");
    int is_disk = strcmp(operation, "send") && strcmp(operation, "recv");
    if (strcmp(rule->operation, operation) && !(is_disk && !strcmp(rule->operation, "*"))
        && !(is_sync && !strcmp(rule->operation, "sync")))
        return 0;
    if (!strcmp(rule->path, "/") || !strcmp(path, "/"))
        return !strcmp(rule->path, path) || !strcmp(rule->path, "*");
    size_t wanted = strlen(rule->path), size = strlen(path);
    if (rule->path[wanted - 1] == '$')
        return size >= wanted - 1 && !strncmp(path + size - (wanted - 1), rule->path, wanted - 1);
    return !strcmp(rule->path, "*") || strstr(path, rule->path) != NULL;
}

static void log_fired(const char *operation, const char *path, const struct rule *rule)
{
    char name[PATH_MAX], line[512];
    snprintf(name, sizeof name, "%s.fired", rules_path);
    int size = snprintf(line, sizeof line, "%s %s call=%ld rule: %s\n", operation, path, rule->calls, rule->text);
    int fd = REAL(open)(name, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (fd < 0 || REAL(write)(fd, line, size) != size || REAL(close)(fd))
        abort();
}

/* Durable state: the contents of each file at its last sync */

static int find_synced(const struct stat *file)
{
    for (int i = 0; i < synced_count; i++)
        if (synced[i].file == file->st_ino && synced[i].device == file->st_dev)
            return i;
    return -1;
}

static int drop_overwrites(const struct stat *file)
{
    int count = 0;
    for (struct overwrite **place = &overwrites; *place;) {
        struct overwrite *overwrite = *place;
        if (overwrite->file == file->st_ino && overwrite->device == file->st_dev) {
            *place = overwrite->before;
            free(overwrite);
            count++;
        } else {
            place = &overwrite->before;
        }
    }
    return count;
}

static int record_sync(int fd, int result)
{
    sigset_t signals;
    char path[PATH_MAX];
    struct stat file;
    path_of(fd, path);
    if (result || !is_inside(path) || fstat(fd, &file) || !S_ISREG(file.st_mode))
        return result;
    lock_state(&signals);
    int i = find_synced(&file);
    if (i < 0 && synced_count < FILES_MAX)
        i = synced_count++;
    if (i >= 0) {
        synced[i].device = file.st_dev;
        synced[i].file = file.st_ino;
        synced[i].size = file.st_size;
    }
    drop_overwrites(&file);
    unlock_state(&signals);
    return result;
}

/* Save the synced bytes that a write is about to overwrite. */
static void save_overwritten(int fd, size_t count, off_t offset)
{
    sigset_t signals;
    char path[PATH_MAX];
    struct stat file;
    int errno_before = errno;
    path_of(fd, path);
    if (is_inside(path) && !fstat(fd, &file) && S_ISREG(file.st_mode)) {
        lock_state(&signals);
        int i = find_synced(&file);
        if (i >= 0 && offset < synced[i].size) {
            size_t size = synced[i].size - offset < (off_t)count ? (size_t)(synced[i].size - offset) : count;
            struct overwrite *overwrite = malloc(sizeof *overwrite + size);
            int readable = open_again(fd, O_RDONLY);
            if (!overwrite || readable < 0)
                abort();
            ssize_t got = REAL(pread)(readable, overwrite->data, size, offset);
            REAL(close)(readable);
            if (got < 0)
                abort();
            overwrite->device = file.st_dev;
            overwrite->file = file.st_ino;
            overwrite->offset = offset;
            overwrite->size = got;
            overwrite->before = overwrites;
            overwrites = overwrite;
        }
        unlock_state(&signals);
    }
    errno = errno_before;
}

static void undo_overwrites(int fd, const struct stat *file)
{
    int writable = overwrites ? open_again(fd, O_WRONLY) : -1;
    for (struct overwrite *overwrite = overwrites; overwrite; overwrite = overwrite->before)
        if (overwrite->file == file->st_ino && overwrite->device == file->st_dev
            && REAL(pwrite)(writable, overwrite->data, overwrite->size, overwrite->offset) != (ssize_t)overwrite->size)
            abort();
    if (writable >= 0)
        REAL(close)(writable);
    drop_overwrites(file);
}

/* The caller must hold the mutex. */
static void lose_unsynced(void)
{
    char path[PATH_MAX];
    struct stat file;
    for (int fd = 3; fd < FILES_MAX; fd++) {
        path_of(fd, path);
        int i = is_inside(path) && !fstat(fd, &file) && S_ISREG(file.st_mode) ? find_synced(&file) : -1;
        if (i < 0)
            continue;
        if (file.st_size > synced[i].size && REAL(ftruncate)(fd, synced[i].size) && errno != EINVAL)
            abort();
        undo_overwrites(fd, &file);
    }
}

/* Choosing and applying the rule for a call. `decide` also sleeps for its delay. */

static void crash(const struct rule *fault)
{
    sigset_t before;
    if (fault->lose) {
        lock_state(&before); /* Never released, so no thread can write or acknowledge anything afterward. */
        lose_unsynced();
    }
    kill(getpid(), SIGKILL);
}

static void *wait_for_power_failure(void *descriptor)
{
    /* The signal stays pending. Otherwise it would be lost if the launcher's exec ended this thread just now. */
    struct pollfd pending = {.fd = (int)(long)descriptor, .events = POLLIN};
    while (poll(&pending, 1, -1) < 1)
        continue;
    crash(&(struct rule){.lose = 1});
    return NULL;
}

__attribute__((constructor)) static void begin(void)
{
    sigset_t signals;
    pthread_t thread;
    root = getenv("SHIM_ROOT");
    rules_path = getenv("SHIM_RULES");
    client_port = getenv("SHIM_CLIENT_PORT") ? atoi(getenv("SHIM_CLIENT_PORT")) : 0;
    sigemptyset(&signals);
    sigaddset(&signals, SIGUSR2);
    if (!root)
        return;
    long descriptor = signalfd(-1, &signals, SFD_CLOEXEC);
    if (descriptor < 0 || pthread_sigmask(SIG_BLOCK, &signals, NULL) /* Later threads inherit this mask. */
        || pthread_create(&thread, NULL, wait_for_power_failure, (void *)descriptor))
        abort();
}

static struct rule decide(const char *operation, const char *path)
{
    sigset_t signals;
    struct rule fault = {.short_bytes = NOT_SHORT};
    int errno_before = errno, is_found = 0;
    lock_state(&signals);
    read_rules();
    for (struct rule *rule = rules; rule < rules + rule_count; rule++) {
        if (!matches(rule, operation, path))
            continue;
        rule->calls++;
        if (!is_found && (rule->n ? rule->calls == rule->n : rule->calls >= rule->from)) {
            is_found = 1;
            fault = *rule;
            log_fired(operation, path, rule);
        }
    }
    unlock_state(&signals);
    struct timespec wait = {fault.delay_ms / 1000, fault.delay_ms % 1000 * 1000000};
    while (fault.delay_ms && nanosleep(&wait, &wait) && errno == EINTR)
        ;
    if (fault.crash == BEFORE)
        crash(&fault);
    if (fault.error && fault.lose) {
        lock_state(&signals);
        lose_unsynced();
        unlock_state(&signals);
    }
    errno = errno_before;
    return fault;
}

static struct rule rule_for_path(const char *operation, const char *absolute)
{
    if (!is_inside(absolute))
        return (struct rule){.short_bytes = NOT_SHORT};
    const char *path = absolute + strlen(root);
    return decide(operation, path[0] && path[1] ? path + 1 : "/");
}

static struct rule rule_for_fd(const char *operation, int fd)
{
    char path[PATH_MAX];
    path_of(fd, path);
    return rule_for_path(operation, path);
}

/* Connections */

static int is_connection(int fd)
{
    sigset_t signals;
    struct stat file;
    int errno_before = errno, is_rule = 0;
    if (!rules_path || fstat(fd, &file) || !S_ISSOCK(file.st_mode)) {
        errno = errno_before;
        return 0;
    }
    lock_state(&signals);
    read_rules();
    is_rule = has_connection_rules;
    unlock_state(&signals);
    errno = errno_before;
    return is_rule;
}

/* Append the type of each frame that starts in `data`. It follows a 4-byte length and an array header. */
static void add_types(char *path, size_t capacity, const unsigned char *data, size_t size)
{
    while (size > 6 && (data[4] & 0xf0) == 0x90 && data[5] < 0x80 && strlen(path) + 5 < capacity) {
        size_t length = 4 + ((size_t)data[0] << 24 | data[1] << 16 | data[2] << 8 | data[3]);
        sprintf(path + strlen(path), "%d/", data[5]);
        if (length >= size)
            return;
        data += length;
        size -= length;
    }
}

static struct rule rule_for_connection(const char *operation, int fd, const struct iovec *parts, int count)
{
    char path[200] = "member/";
    struct sockaddr_in address;
    socklen_t size = sizeof address;
    if (!count || !is_connection(fd) || getsockname(fd, (struct sockaddr *)&address, &size)
        || address.sin_family != AF_INET)
        return (struct rule){.short_bytes = NOT_SHORT};
    if (ntohs(address.sin_port) == client_port)
        return decide(operation, "client");
    for (int i = 0; i < count; i++)
        add_types(path, sizeof path, parts[i].iov_base, parts[i].iov_len);
    return decide(operation, path);
}

/* The wall clock */

#define NS 1000000000LL

static long long ns_of(const struct timespec *time)
{
    return time->tv_sec * NS + time->tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    sigset_t signals;
    int result = REAL(clock_gettime)(clock, time);
    if (result || clock != CLOCK_REALTIME || !rules_path)
        return result;
    int errno_before = errno;
    lock_state(&signals);
    read_rules();
    for (const struct rule *rule = rules; rule < rules + rule_count; rule++)
        if (!strcmp(rule->operation, "clock")) {
            long long passed = ns_of(time) - ns_of(&read_at);
            long long now = ns_of(time) + (long long)((rule->rate - 1) * passed) + rule->offset_ms * 1000000LL;
            *time = (struct timespec){now / NS, now % NS};
        }
    unlock_state(&signals);
    errno = errno_before;
    return 0;
}

static size_t shorter(const struct rule *fault, size_t count)
{
    long wanted = fault->short_bytes < 0 ? (long)count + fault->short_bytes : fault->short_bytes;
    return wanted < 0 ? 0 : (size_t)wanted < count ? (size_t)wanted : count;
}

/* Intercepted calls */

#define CALL(fault, call) \
    ({ \
        __typeof__(call) result = -1; \
        if ((fault).error) \
            errno = (fault).error; \
        else \
            result = (call); \
        if ((fault).crash == AFTER) \
            crash(&(fault)); \
        result; \
    })

#define OPEN(name) \
    int name(const char *path, int flags, ...) \
    { \
        va_list rest; \
        va_start(rest, flags); \
        mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0; \
        va_end(rest); \
        struct rule fault = rule_for_path("open", path); \
        return CALL(fault, REAL(name)(path, flags, mode)); \
    }
#define TRANSFER(name, operation, buffer, offset_t, before) \
    ssize_t name(int fd, buffer data, size_t count, offset_t offset) \
    { \
        struct rule fault = rule_for_fd(operation, fd); \
        return CALL(fault, (before(fd, count, offset), REAL(name)(fd, data, shorter(&fault, count), offset))); \
    }
#define NOTHING(fd, count, offset) (void)0
#define SYNC(name) \
    int name(int fd) \
    { \
        struct rule fault = rule_for_fd(#name, fd); \
        return CALL(fault, record_sync(fd, REAL(name)(fd))); \
    }
#define TRUNCATE(name, offset_t) \
    int name(int fd, offset_t size) \
    { \
        struct rule fault = rule_for_fd("ftruncate", fd); \
        return CALL(fault, REAL(name)(fd, size)); \
    }

OPEN(open)
OPEN(open64)
TRANSFER(pread, "pread", void *, off_t, NOTHING)
TRANSFER(pread64, "pread", void *, off64_t, NOTHING)
TRANSFER(pwrite, "pwrite", const void *, off_t, save_overwritten)
TRANSFER(pwrite64, "pwrite", const void *, off64_t, save_overwritten)
SYNC(fsync)
SYNC(fdatasync)
TRUNCATE(ftruncate, off_t)
TRUNCATE(ftruncate64, off64_t)

ssize_t write(int fd, const void *data, size_t count)
{
    struct iovec part = {(void *)data, count};
    struct rule fault = rule_for_connection("send", fd, &part, 1);
    if (!fault.crash)
        fault = rule_for_fd("write", fd);
    return CALL(fault, REAL(write)(fd, data, shorter(&fault, count)));
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    struct rule fault = rule_for_connection("send", fd, parts, count);
    return CALL(fault, REAL(writev)(fd, parts, count));
}

ssize_t read(int fd, void *data, size_t count)
{
    ssize_t size = REAL(read)(fd, data, count);
    struct iovec part = {data, size > 0 ? (size_t)size : 0};
    struct rule fault = rule_for_connection("recv", fd, &part, size > 0);
    if (fault.crash)
        crash(&fault);
    return size;
}

int close(int fd)
{
    struct rule fault = rule_for_fd("close", fd);
    return CALL(fault, REAL(close)(fd));
}

int rename(const char *source, const char *target)
{
    struct rule fault = rule_for_path("rename", target);
    return CALL(fault, REAL(rename)(source, target));
}

int unlink(const char *path)
{
    struct rule fault = rule_for_path("unlink", path);
    return CALL(fault, REAL(unlink)(path));
}

int mkdir(const char *path, mode_t mode)
{
    struct rule fault = rule_for_path("mkdir", path);
    return CALL(fault, REAL(mkdir)(path, mode));
}
