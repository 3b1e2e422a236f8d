// Adds the seconds in /run/clock-offset to the wall clock of a dynamically linked program.
// Linux has no namespace for that clock. The file is mapped, so all processes of a host see a jump at once.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static int (*real)(clockid_t, struct timespec *);
static volatile int64_t *offset = MAP_FAILED;

__attribute__((constructor)) static void load(void) {
    real = dlsym(RTLD_NEXT, "clock_gettime");
    int file = open("/run/clock-offset", O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    offset = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real) load();
    int result = real(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && offset != MAP_FAILED) time->tv_sec += *offset;
    return result;
}
