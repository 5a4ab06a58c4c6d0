/* Loaded into a program before the C library: sets its wall clock back by CLOCK_OFFSET_S seconds. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (syscall(SYS_clock_gettime, clock, time) != 0)
        return -1;
    if (clock == CLOCK_REALTIME)
        time->tv_sec -= atol(getenv("CLOCK_OFFSET_S"));
    return 0;
}
