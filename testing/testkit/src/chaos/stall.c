/* Loaded into a member before the C library: no sync begins while the file STALL_FILE exists,
   and each takes STALL_US microseconds longer. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int when_the_disk_moves(long call, int file) {
    const char *stall = getenv("STALL_FILE"), *delay = getenv("STALL_US");
    if (delay)
        usleep(atoi(delay));
    while (stall && access(stall, F_OK) == 0)
        usleep(5000);
    return (int)syscall(call, file);
}

int fdatasync(int file) { return when_the_disk_moves(SYS_fdatasync, file); }
int fsync(int file) { return when_the_disk_moves(SYS_fsync, file); }
