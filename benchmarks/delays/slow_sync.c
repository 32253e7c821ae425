/* Runs a program with a delay before each of its calls of fsync and fdatasync, as on a slow disk.

       slow_sync MICROSECONDS PROGRAM ARGUMENT...

   A seccomp filter hands these two system calls to a child process, which lets each continue after the delay. Unlike
   LD_PRELOAD, this covers programs that bypass libc, such as etcd. Concurrent calls wait side by side. The program
   keeps this process's ID, and its children inherit the filter. It needs Linux 5.19, but no privileges. */

#define _GNU_SOURCE
#include "clock.h"
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define CALLS_MAX 256

/* Returns the descriptor at which the calls arrive. */
static int install_filter(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without the second flag, each signal would restart the call and its delay. */
    unsigned long flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0) fail("slow_sync: seccomp");
    return listener;
}

static void delay_calls(int listener, int64_t delay_us) {
    uint64_t ids[CALLS_MAX];
    int64_t dues[CALLS_MAX];
    prctl(PR_SET_TIMERSLACK, 1);
    for (size_t first = 0, end = 0;;) {
        if (is_readable_before(end - first < CALLS_MAX ? listener : -1, first < end ? dues[first % CALLS_MAX] : NEVER)) {
            struct seccomp_notif call = {0};
            if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) continue; /* The caller was interrupted. */
            ids[end % CALLS_MAX] = call.id;
            dues[end++ % CALLS_MAX] = now_us() + delay_us;
        } else if (first < end) {
            struct seccomp_notif_resp reply = {.id = ids[first++ % CALLS_MAX], .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
        }
    }
}

int main(int count, char **words) {
    if (count < 3) return fputs("usage: slow_sync MICROSECONDS PROGRAM ARGUMENT...\n", stderr), 2;
    int listener = install_filter();
    pid_t program = getpid(), child = fork();
    if (child < 0) fail("slow_sync: fork");
    if (child) {
        execvp(words[2], words + 2);
        fail(words[2]);
    }
    signal(SIGINT, SIG_IGN); /* The program still syncs while it shuts down after Ctrl-C. */
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() == program) delay_calls(listener, atol(words[1]));
    return 0;
}
