/* Preloaded into an agent. Each sync waits for as many milliseconds as the file $FAULTY_DISK names, or until that file is removed. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static void wait_for_disk(void) {
    const char *path = getenv("FAULTY_DISK");
    FILE *file = path ? fopen(path, "r") : NULL;
    long delay_ms = 0;
    if (file == NULL) return;
    if (fscanf(file, "%ld", &delay_ms) != 1) delay_ms = 0;
    fclose(file);
    for (long waited_ms = 0; waited_ms < delay_ms && access(path, F_OK) == 0; waited_ms += 10) usleep(10000);
}

int fsync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fsync, descriptor);
}

/* The consensus log writes and syncs in one call. */
ssize_t pwritev64v2(int descriptor, const struct iovec *parts, int count, off64_t offset, int flags) {
    if (flags & RWF_DSYNC) wait_for_disk();
    return syscall(SYS_pwritev2, descriptor, parts, count, offset, 0L, flags);
}

int fdatasync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fdatasync, descriptor);
}
