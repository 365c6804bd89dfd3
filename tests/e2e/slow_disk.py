"""Makes the disk of a node slow: a library that is loaded into its process delays each fsync and fdatasync.

A file says by how many milliseconds. Its change ends a running delay at once.
"""

import subprocess

SOURCE = r"""
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void wait_for_disk(void) {
    const char *path = getenv("SLOW_SYNC");
    const struct timespec step = {0, 5 * 1000 * 1000};
    for (long began = now_ms(); path;) {
        long wanted = 0;
        FILE *file = fopen(path, "r");
        if (file) {
            if (fscanf(file, "%ld", &wanted) != 1) wanted = 0;
            fclose(file);
        }
        if (now_ms() - began >= wanted) return;
        nanosleep(&step, NULL);
    }
}

int fdatasync(int file) {
    wait_for_disk();
    return syscall(SYS_fdatasync, file);
}

int fsync(int file) {
    wait_for_disk();
    return syscall(SYS_fsync, file);
}
"""


def build(directory):
    """The library; set LD_PRELOAD to it, and SLOW_SYNC to the path of the file."""
    library = directory / "slow_disk.so"
    words = ["cc", "-shared", "-fPIC", "-x", "c", "-", "-o", str(library)]
    subprocess.run(words, input=SOURCE, text=True, check=True)
    return library
