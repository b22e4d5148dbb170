/*
 * Imitates one rule of macOS on Linux, if it's preloaded.
 *
 * There, Rust's `thread::park` creates a Mach semaphore at a thread's first sleep. A fork doesn't
 * inherit that semaphore, so the child ends with SIGTRAP if the same thread parks again.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <signal.h>
#include <sys/syscall.h>
#include <unistd.h>

static __thread long parked_on;
static __thread pid_t parked_in;

/* The label avoids a conflict with the variadic declaration in unistd.h. */
long model(long number, long word, long operation, long value, long d, long e, long f) __asm__("syscall");

long model(long number, long word, long operation, long value, long d, long e, long f) {
    static long (*real)(long, ...);
    if (!real)
        real = dlsym(RTLD_NEXT, "syscall");
    /* Only Rust's parker waits while its word is -1. */
    if (number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && (int)value == -1) {
        if (parked_on == word && parked_in != getpid()) {
            signal(SIGTRAP, SIG_DFL);
            raise(SIGTRAP);
        }
        parked_on = word;
        parked_in = getpid();
    }
    return real(number, word, operation, value, d, e, f);
}
