/* The C process of the test with all languages. See test_one_lock.py. */
#define _POSIX_C_SOURCE 200809L
#include <fencelock.h>
#include <inttypes.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static void succeed(fencelock_code code, fencelock_error *err) {
    if (code == FENCELOCK_OK)
        return;
    fprintf(stderr, "%s: %s\n", fencelock_code_name(code), fencelock_error_message(err));
    exit(1);
}

static sigset_t term;

static void *close_at_term(void *client) {
    int number;
    sigwait(&term, &number);
    fencelock_client_close(client, NULL);
    return NULL;
}

int main(int argc, char **argv) {
    fencelock_client *client;
    fencelock_lock *lock;
    fencelock_lease *lease;
    fencelock_error *err;
    if (argc != 8)
        return 2;
    FILE *file = fopen(argv[4], "a");
    if (file == NULL)
        return 1;
    uint32_t limit = (uint32_t)atol(argv[5]);
    fencelock_lock_options *options = fencelock_lock_options_new();
    if (limit == 0)
        fencelock_lock_options_set_shared(options, true);
    else
        fencelock_lock_options_set_limit(options, limit);
    fencelock_lock_options_set_ttl_ms(options, atol(argv[6]));
    long work_ms = atol(argv[7]);
    struct timespec work = {.tv_sec = work_ms / 1000, .tv_nsec = work_ms % 1000 * 1000000};

    fencelock_code code = fencelock_connect(argv[1], &client, &err);
    succeed(code, err);
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &term, NULL);
    pthread_t hook;
    pthread_create(&hook, NULL, close_at_term, client);
    code = fencelock_lock_new(client, argv[2], options, &lock, &err);
    succeed(code, err);
    fencelock_lock_options_free(options);
    puts("ready");
    fflush(stdout);
    while (getchar() != EOF)
        continue;
    for (long round = atol(argv[3]); round > 0; round--) {
        code = fencelock_acquire(lock, -1, &lease, &err);
        succeed(code, err);
        fprintf(file, "c %" PRIu64 "\n", fencelock_lease_token(lease));
        fflush(file);
        nanosleep(&work, NULL);
        fputs(fencelock_client_is_closed(client) ? "c closed\n" : "c end\n", file);
        fflush(file);
        code = fencelock_release(lease, &err);
        succeed(code, err);
        fencelock_lease_free(lease);
    }
    fclose(file);
    fencelock_lock_free(lock);
    fencelock_client_close(client, NULL);
    fencelock_client_free(client);
    return 0;
}
