/* Comes before the C library in a node's process and has its wall clock go ahead by as many seconds as a file says. The
   file's second number is the time that the monotonic clock has missed, as it does while a machine is suspended. The file is mapped, so
   that it can be changed while the process runs. Nothing here allocates: it is used by allocators. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

enum { AHEAD_S, SUSPENDED_NS, SETTINGS };

static volatile long long *settings;

static long long setting(int which) {
    if (!settings) {
        const char *path = getenv("CLOCK_AHEAD_FILE");
        int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
        if (file < 0) return 0;
        void *mapped = mmap(0, SETTINGS * sizeof *settings, PROT_READ, MAP_SHARED, file, 0);
        close(file);
        if (mapped == MAP_FAILED) return 0;
        settings = mapped;
    }
    return settings[which];
}

#define NS_PER_S 1000000000LL

/* With CLOCK_FAST, the monotonic clock runs 10 % fast from this time on. */
static long long fast_from_ns;

__attribute__((constructor)) static void begin(void) {
    struct timespec now;
    if (getenv("CLOCK_FAST") && syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now) == 0)
        fast_from_ns = now.tv_sec * NS_PER_S + now.tv_nsec;
}

/* Rust waits on a futex until a time of the monotonic clock. The kernel's clock has missed no time, so it would end such a wait
   at once, and the thread would spin. */
long syscall(long number, ...) {
    static long (*real)(long, ...);
    /* Since glibc 2.34, a dlsym that succeeds allocates nothing. */
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    long words[6];
    va_list given;
    va_start(given, number);
    for (int at = 0; at < 6; at++) words[at] = va_arg(given, long);
    va_end(given);
    struct timespec until;
    if (number == SYS_futex && (int)words[1] == FUTEX_WAIT_BITSET_PRIVATE && words[3]) {
        until = *(struct timespec *)words[3];
        long long ns = until.tv_nsec + setting(SUSPENDED_NS);
        until.tv_sec += ns / NS_PER_S;
        until.tv_nsec = ns % NS_PER_S;
        words[3] = (long)&until;
    }
    return real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}

int clock_gettime(clockid_t clock, struct timespec *to) {
    long long suspended_ns;
    long result;
    /* A thread that is suspended in here must not subtract the suspension from an earlier time. */
    do {
        suspended_ns = setting(SUSPENDED_NS);
        result = syscall(SYS_clock_gettime, clock, to);
    } while (suspended_ns != setting(SUSPENDED_NS));
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) to->tv_sec += setting(AHEAD_S);
    if (result == 0 && clock == CLOCK_MONOTONIC) {
        long long ns = to->tv_sec * NS_PER_S + to->tv_nsec;
        if (fast_from_ns) ns += (ns - fast_from_ns) / 10;
        ns -= suspended_ns;
        to->tv_sec = ns / NS_PER_S;
        to->tv_nsec = ns % NS_PER_S;
    }
    return (int)result;
}

int gettimeofday(struct timeval *restrict to, void *restrict zone) {
    long result = syscall(SYS_gettimeofday, to, zone);
    if (result == 0 && to) to->tv_sec += setting(AHEAD_S);
    return (int)result;
}

time_t time(time_t *to) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (to) *to = now.tv_sec;
    return now.tv_sec;
}
