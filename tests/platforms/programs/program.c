/* The C program of the platform tests. tests/README.md describes its commands. */
#include <fencelock.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static fencelock_error *err;

static void succeed(fencelock_code code) {
    if (code == FENCELOCK_OK)
        return;
    fprintf(stderr, "%s\n", fencelock_error_message(err));
    exit(1);
}

/* Waits for the shop's reply to the line that was just printed. */
static int reply(void) {
    char line[32];
    fflush(stdout);
    return fgets(line, sizeof line, stdin) ? atoi(line) : 0;
}

static fencelock_lease *lease;

/* An exit function may still work under a lock, even if it was registered before the connect. */
static void check_lease(void) {
    if (lease && fencelock_lease_renew(lease, &err) != FENCELOCK_OK) {
        fprintf(stderr, "%s\n", fencelock_error_message(err));
        _Exit(1);
    }
}

int main(int argc, char **argv) {
    fencelock_client *client;
    fencelock_lock *lock;
    if (argc != 4)
        return 2;
    if (strcmp(argv[1], "exit") == 0)
        atexit(check_lease);
    succeed(fencelock_connect(argv[2], &client, &err));
    succeed(fencelock_lock_new(client, argv[3], NULL, &lock, &err));
    if (strcmp(argv[1], "exit") == 0) {
        succeed(fencelock_acquire(lock, -1, &lease, &err));
        printf("%" PRIu64 "\n", fencelock_lease_token(lease));
        return 0;
    }
    puts("ready");
    reply();
    for (int stock = 1; stock > 0;) {
        succeed(fencelock_acquire(lock, -1, &lease, &err));
        printf("read %" PRIu64 "\n", fencelock_lease_token(lease));
        if ((stock = reply()) > 0) {
            printf("write %d\n", stock - 1);
            reply();
        }
        succeed(fencelock_release(lease, &err));
        fencelock_lease_free(lease);
    }
    return 0;
}
