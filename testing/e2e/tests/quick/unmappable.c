// Refuses shared mappings of files, as an uncached network file system does. Each read of
// BAD_READ_BYTES bytes returns zeros, as if the disk corrupted every copy of one value.
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define BAD_READ_BYTES 12345

void *mmap64(void *at, size_t len, int protection, int flags, int fd, off64_t offset) {
    if (fd >= 0 && (flags & MAP_SHARED)) {
        errno = ENODEV;
        return MAP_FAILED;
    }
    return (void *)syscall(SYS_mmap, at, len, protection, flags, fd, offset);
}

void *mmap(void *at, size_t len, int protection, int flags, int fd, off_t offset) {
    return mmap64(at, len, protection, flags, fd, offset);
}

ssize_t pread64(int fd, void *into, size_t len, off64_t offset) {
    ssize_t count = syscall(SYS_pread64, fd, into, len, offset);
    if (count == BAD_READ_BYTES) {
        memset(into, 0, len);
    }
    return count;
}
