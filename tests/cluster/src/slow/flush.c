/* Preloaded library: delays each flush by the milliseconds in the file SETTING. */
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { STEP_MS = 10 };

static long wanted_ms(void) {
    long ms = 0;
    FILE *file = fopen(SETTING, "re");
    if (file) {
        if (fscanf(file, "%ld", &ms) != 1) ms = 0;
        fclose(file);
    }
    return ms;
}

/* Reads the setting at each step, so that a shorter time also ends a flush in progress. */
static long flush(long call, int fd) {
    for (long waited = 0; waited < wanted_ms(); waited += STEP_MS) usleep(STEP_MS * 1000);
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }
int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
