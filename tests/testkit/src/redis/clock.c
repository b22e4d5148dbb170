// Lets a test set the clock of a server that preloads this library. The clock is ahead by the
// seconds in the file $TEST_CLOCK.

#include <fcntl.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    char ahead[16] = "";
    int file = open(getenv("TEST_CLOCK"), O_RDONLY);
    if (file >= 0) {
        if (read(file, ahead, sizeof ahead - 1) < 0) ahead[0] = '\0';
        close(file);
    }
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    time->tv_sec = now.tv_sec + atol(ahead);
    time->tv_usec = now.tv_nsec / 1000;
    return 0;
}
