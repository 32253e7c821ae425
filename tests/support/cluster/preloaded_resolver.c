/* A fake DNS resolver for LD_PRELOAD. It answers every lookup, so no query leaves the process.

   The variable NAMES gives the path of a file with one rule per line: NAME DELAY_MS ANSWER. The answer follows the
   delay, and is an address, "unknown" or "silent". A name without a rule is unknown.
   Lookups are logged to that path plus ".log": first "b.test asked", and later "b.test unknown". */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef int (*look_up)(const char *, const char *, const struct addrinfo *, struct addrinfo **);

static void note(const char *names, const char *host, const char *what) {
    char path[4096];
    snprintf(path, sizeof path, "%s.log", names);
    FILE *file = fopen(path, "ae");
    if (file != NULL) {
        fprintf(file, "%s %s\n", host, what);
        fclose(file);
    }
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    look_up real = (look_up)dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {0};
    if (hints != NULL)
        numeric = *hints;
    int is_numeric_wanted = numeric.ai_flags & AI_NUMERICHOST;
    numeric.ai_flags |= AI_NUMERICHOST;
    int code = real(host, port, &numeric, found);
    if (code != EAI_NONAME || is_numeric_wanted)
        return code;

    const char *names = getenv("NAMES");
    char line[1024], name[300], told[300], answer[300] = "unknown";
    unsigned told_ms, delay_ms = 0;
    FILE *file = fopen(names, "re");
    while (file != NULL && fgets(line, sizeof line, file) != NULL)
        if (sscanf(line, "%299s %u %299s", name, &told_ms, told) == 3 && strcmp(name, host) == 0) {
            strcpy(answer, told);
            delay_ms = told_ms;
        }
    if (file != NULL)
        fclose(file);

    note(names, host, "asked");
    usleep(delay_ms * 1000);
    note(names, host, answer);
    if (strcmp(answer, "unknown") == 0)
        return EAI_NONAME;
    return strcmp(answer, "silent") == 0 ? EAI_AGAIN : real(answer, port, &numeric, found);
}
