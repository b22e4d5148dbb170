/* A hostile host in one process: threads, signals, panics, and very many turns. */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "support.h"

enum { CROWD = 20 };

struct crowd {
    fencelock_client *client;
    fencelock_lock *lock;
    pthread_barrier_t barrier;
    bool frees;
};

/* Calls all kinds of functions until the client is closed or freed. */
static void *caller(void *argument) {
    struct crowd *crowd = argument;
    pthread_barrier_wait(&crowd->barrier);
    for (;;) {
        fencelock_lease *lease;
        fencelock_error *err;
        fencelock_code code = fencelock_acquire(crowd->lock, 1000, &lease, &err);
        fencelock_error_free(err);
        if (code == FENCELOCK_OK) {
            /* The close may have released this lease already. */
            fencelock_code released = fencelock_release(lease, NULL);
            CHECK(released == FENCELOCK_OK || released == FENCELOCK_LOST ||
                  released == FENCELOCK_UNAVAILABLE || released == FENCELOCK_CLOSED);
        } else {
            CHECK(code == FENCELOCK_TIMEOUT || code == FENCELOCK_CLOSED || code == FENCELOCK_UNAVAILABLE ||
                  (crowd->frees && code == FENCELOCK_INVALID_ARGUMENT));
        }
        fencelock_lease_free(lease);
        fencelock_info *info;
        fencelock_code seen = fencelock_inspect(crowd->client, "a", &info, NULL);
        fencelock_info_free(info);
        if (code == FENCELOCK_CLOSED || code == FENCELOCK_INVALID_ARGUMENT || seen == FENCELOCK_CLOSED)
            return NULL;
    }
}

static void run_crowd(const char *backend, bool frees) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct crowd crowd = {.client = connected(fixture.url), .frees = frees};
    crowd.lock = lock_of(crowd.client, "a");
    pthread_t threads[CROWD];
    pthread_barrier_init(&crowd.barrier, NULL, CROWD + 1);
    for (int i = 0; i < CROWD; i++)
        pthread_create(&threads[i], NULL, caller, &crowd);
    pthread_barrier_wait(&crowd.barrier);
    sleep_ms(100);
    fencelock_client *client = crowd.client;
    if (frees) {
        fencelock_lock_free(crowd.lock);
        fencelock_client_free(client);
    } else {
        double start = now_s();
        OK(fencelock_client_close(client, &err));
        OK(fencelock_client_close(client, &err));
        CHECK(now_s() - start < 5);
    }
    for (int i = 0; i < CROWD; i++)
        pthread_join(threads[i], NULL);
    pthread_barrier_destroy(&crowd.barrier);
    fencelock_lock_free(crowd.lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void a_client_is_closed_during_calls_of_20_threads(const void *backend) {
    run_crowd(backend, false);
}

static void objects_are_freed_during_calls_of_20_threads(const void *backend) {
    run_crowd(backend, true);
}

static void *close_client(void *client) {
    OK(fencelock_client_close(client, &err));
    return NULL;
}

static void g7_closing_ends_waits(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = connected(fixture.url), *other = connected(fixture.url);
    fencelock_lock *theirs = lock_of(other, "a"), *ours = lock_of(client, "a");
    fencelock_lease *held = acquired(theirs), *none;
    pthread_t thread;
    pthread_create(&thread, NULL, close_client, client);
    CODE(fencelock_acquire(ours, -1, &none, &err), FENCELOCK_CLOSED);
    pthread_join(thread, NULL);
    fencelock_lease_free(held);
    fencelock_lock_free(ours), fencelock_lock_free(theirs);
    OK(fencelock_client_close(other, &err));
    fencelock_client_free(client), fencelock_client_free(other);
    fixture_teardown(&fixture);
}

static volatile sig_atomic_t signals;

static void count_signal(int number) {
    (void)number;
    signals++;
}

struct waiting {
    fencelock_lock *lock;
    fencelock_lease *lease;
};

static void *wait_for_lock(void *argument) {
    struct waiting *waiting = argument;
    waiting->lease = acquired(waiting->lock);
    return NULL;
}

/* The handler has no SA_RESTART, so system calls of the wait end with EINTR. */
static void signals_do_not_end_a_wait(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = connected(fixture.url);
    fencelock_lock *lock = lock_of(client, "a");
    fencelock_lease *holder = acquired(lock);
    struct sigaction action = {.sa_handler = count_signal};
    sigaction(SIGUSR1, &action, NULL);
    struct waiting waiting = {.lock = lock};
    pthread_t thread;
    pthread_create(&thread, NULL, wait_for_lock, &waiting);
    wait_for_queue(client, "a", 1);
    for (int i = 1; i <= 50; i++) {
        pthread_kill(thread, SIGUSR1);
        while (signals < i)
            sched_yield();
    }
    wait_for_queue(client, "a", 1);
    OK(fencelock_release(holder, &err));
    pthread_join(thread, NULL);
    CHECK(fencelock_lease_is_held(waiting.lease));
    CHECK_IS(signals, 50);
    fencelock_lease_free(holder), fencelock_lease_free(waiting.lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

/* The host has blocked a signal in its own threads. On a thread of the library, it would end the
 * process. */
static void signals_of_the_process_are_left_to_the_host(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = connected(fixture.url);
    fencelock_lock *lock = lock_of(client, "a");
    fencelock_lease *lease = acquired(lock);
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &set, NULL);
    kill(getpid(), SIGTERM);
    CHECK_IS(sigtimedwait(&set, NULL, &(struct timespec){.tv_sec = 20}), SIGTERM);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void a_panic_becomes_an_error(const void *unused) {
    (void)unused;
    fencelock_error *err;
    CHECK_IS(fencelock_test_panic(&err), FENCELOCK_INTERNAL);
    CHECK(strstr(fencelock_error_message(err), "asked for by a test") != NULL);
    fencelock_error_free(err);
    CHECK_IS(fencelock_test_panic(NULL), FENCELOCK_INTERNAL);
    fencelock_client *client = connected("memory:");
    CHECK_IS(fencelock_test_panic(NULL), FENCELOCK_INTERNAL);
    fencelock_client_free(client);
}

struct lines {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    char last[512];
    fencelock_client *client;
};

static void keep_line(int32_t level, const char *message, void *data) {
    struct lines *lines = data;
    CHECK(level == FENCELOCK_LOG_WARNING || level == FENCELOCK_LOG_ERROR);
    CHECK(strchr(message, '\n') == NULL);
    /* The callback may call the library. */
    fencelock_info *info;
    OK(fencelock_inspect(lines->client, "a", &info, &err));
    fencelock_info_free(info);
    pthread_mutex_lock(&lines->mutex);
    snprintf(lines->last, sizeof lines->last, "%s", message);
    pthread_cond_broadcast(&lines->changed);
    pthread_mutex_unlock(&lines->mutex);
}

static void never_logged(int32_t level, const char *message, void *data) {
    (void)data;
    FAIL("logged at %d: %s", level, message);
}

static void warnings_reach_the_log(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct lines lines = {.mutex = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};
    lines.client = connected(fixture.url);
    fencelock_set_log(never_logged, NULL);
    fencelock_set_log(keep_line, &lines);
    /* The ttl is short, so that the loss comes soon. With a shorter one, a busy machine could also
     * lose its ZooKeeper session. */
    fencelock_lock *lock = lock_with(lines.client, "a", 3000, true);
    fencelock_lease *lease = acquired(lock);
    OK(fencelock_force_release(lines.client, "a", NULL, &err));
    OK(fencelock_lease_wait_lost(lease, -1, NULL, &err));
    pthread_mutex_lock(&lines.mutex);
    while (lines.last[0] == '\0')
        pthread_cond_wait(&lines.changed, &lines.mutex);
    CHECK(strstr(lines.last, "\"a\"") != NULL || strstr(lines.last, "lock=") != NULL);
    pthread_mutex_unlock(&lines.mutex);
    fencelock_set_log(NULL, NULL);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    OK(fencelock_client_close(lines.client, &err));
    fencelock_client_free(lines.client);
    fixture_teardown(&fixture);
}

static long resident_kb(void) {
    long pages = 0;
    FILE *file = fopen("/proc/self/statm", "r");
    CHECK(file != NULL && fscanf(file, "%*s %ld", &pages) == 1);
    fclose(file);
    return pages * (sysconf(_SC_PAGESIZE) / 1024);
}

static void turns(fencelock_client *client, int first, int last) {
    char name[32];
    for (int i = first; i < last; i++) {
        /* The names differ, so that a leaking map of locks would grow. */
        snprintf(name, sizeof name, "n%d", i);
        fencelock_lock *lock;
        fencelock_lease *lease;
        CHECK_IS(fencelock_lock_new(client, name, NULL, &lock, NULL), FENCELOCK_OK);
        CHECK_IS(fencelock_acquire(lock, -1, &lease, NULL), FENCELOCK_OK);
        CHECK_IS(fencelock_release(lease, NULL), FENCELOCK_OK);
        fencelock_lease_free(lease);
        fencelock_lock_free(lock);
    }
}

static void memory_is_flat(const void *unused) {
    (void)unused;
    fencelock_client *client = connected("memory:");
    long sizes[30] = {0};
    int round = 0;
    /* Pools and caches first fill up. A leak of 20 bytes for each turn grows by 60 KB in three
     * rounds, each time. */
    do {
        CHECK(round < 30);
        turns(client, round * 1000, (round + 1) * 1000);
        sizes[round++] = resident_kb();
    } while (round < 4 || sizes[round - 1] - sizes[round - 4] > 50);
    fencelock_client_free(client);
}

void define_robustness_tests(void) {
    TEST_EACH_BACKEND(robustness, a_client_is_closed_during_calls_of_20_threads);
    TEST_EACH_BACKEND(robustness, objects_are_freed_during_calls_of_20_threads);
    TEST_EACH_BACKEND(robustness, g7_closing_ends_waits);
    TEST_EACH_BACKEND(robustness, signals_do_not_end_a_wait);
    TEST_EACH_BACKEND(robustness, signals_of_the_process_are_left_to_the_host);
    TEST(robustness, a_panic_becomes_an_error);
    TEST_EACH_BACKEND(robustness, warnings_reach_the_log);
    TEST(robustness, memory_is_flat);
}
