// Preloaded, it adds the seconds in the file WALL_CLOCK_FILE to the wall clock. A machine wakes with such a jump.

#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *seconds;

[[gnu::constructor]] static void map_file(void) {
    seconds = mmap(NULL, sizeof *seconds, PROT_READ, MAP_SHARED, open(getenv("WALL_CLOCK_FILE"), O_RDONLY), 0);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (seconds && clock == CLOCK_REALTIME) time->tv_sec += *seconds;
    return result;
}

int gettimeofday(struct timeval *restrict time, [[maybe_unused]] void *restrict zone) {
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    *time = (struct timeval){.tv_sec = now.tv_sec, .tv_usec = now.tv_nsec / 1000};
    return result;
}
