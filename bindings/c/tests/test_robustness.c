/* Stress within one process: threads, signals, panics and memory growth. */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "support.h"

enum { THREAD_COUNT = 20 };

struct callers {
    fencelock_client *client;
    fencelock_lock *lock;
    pthread_barrier_t barrier;
    bool frees;
};

/* Calls all kinds of functions until the client is closed or freed. */
static void *call_until_closed(void *argument) {
    struct callers *callers = argument;
    pthread_barrier_wait(&callers->barrier);
    for (;;) {
        fencelock_lease *lease;
        fencelock_error *err;
        fencelock_code code = fencelock_acquire(callers->lock, 1000, &lease, &err);
        fencelock_error_free(err);
        if (code == FENCELOCK_OK) {
            /* The close may have released this lease already. */
            fencelock_code released = fencelock_release(lease, NULL);
            CHECK(released == FENCELOCK_OK || released == FENCELOCK_LOST ||
                  released == FENCELOCK_UNAVAILABLE || released == FENCELOCK_CLOSED);
        } else {
            CHECK(code == FENCELOCK_TIMEOUT || code == FENCELOCK_CLOSED || code == FENCELOCK_UNAVAILABLE ||
                  (callers->frees && code == FENCELOCK_INVALID_ARGUMENT));
        }
        fencelock_lease_free(lease);
        fencelock_info *info;
        fencelock_code inspected = fencelock_inspect(callers->client, "a", &info, NULL);
        fencelock_info_free(info);
        if (code == FENCELOCK_CLOSED || code == FENCELOCK_INVALID_ARGUMENT || inspected == FENCELOCK_CLOSED)
            return NULL;
    }
}

static void run_callers(const char *backend, bool frees) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct callers callers = {.client = must_connect(fixture.url), .frees = frees};
    callers.lock = new_lock(callers.client, "a");
    pthread_t threads[THREAD_COUNT];
    pthread_barrier_init(&callers.barrier, NULL, THREAD_COUNT + 1);
    for (int i = 0; i < THREAD_COUNT; i++)
        pthread_create(&threads[i], NULL, call_until_closed, &callers);
    pthread_barrier_wait(&callers.barrier);
    sleep_ms(100);
    fencelock_client *client = callers.client;
    if (frees) {
        fencelock_lock_free(callers.lock);
        fencelock_client_free(client);
    } else {
        double start = now_s();
        CHECK_OK(fencelock_client_close(client, &err));
        CHECK_OK(fencelock_client_close(client, &err));
        CHECK(now_s() - start < 5);
    }
    for (int i = 0; i < THREAD_COUNT; i++)
        pthread_join(threads[i], NULL);
    pthread_barrier_destroy(&callers.barrier);
    fencelock_lock_free(callers.lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void a_client_is_closed_during_calls_of_20_threads(const void *backend) {
    run_callers(backend, false);
}

static void objects_are_freed_during_calls_of_20_threads(const void *backend) {
    run_callers(backend, true);
}

static void *close_client(void *client) {
    CHECK_OK(fencelock_client_close(client, &err));
    return NULL;
}

static void g7_closing_ends_waits(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url), *other = must_connect(fixture.url);
    fencelock_lock *other_lock = new_lock(other, "a"), *own_lock = new_lock(client, "a");
    fencelock_lease *held = must_acquire(other_lock), *none;
    pthread_t thread;
    pthread_create(&thread, NULL, close_client, client);
    CHECK_CODE(fencelock_acquire(own_lock, -1, &none, &err), FENCELOCK_CLOSED);
    pthread_join(thread, NULL);
    fencelock_lease_free(held);
    fencelock_lock_free(own_lock), fencelock_lock_free(other_lock);
    CHECK_OK(fencelock_client_close(other, &err));
    fencelock_client_free(client), fencelock_client_free(other);
    fixture_teardown(&fixture);
}

static volatile sig_atomic_t signal_count;

static void count_signal(int) {
    signal_count++;
}

struct waiter {
    fencelock_lock *lock;
    fencelock_lease *lease;
};

static void *wait_for_lock(void *argument) {
    struct waiter *waiter = argument;
    waiter->lease = must_acquire(waiter->lock);
    return NULL;
}

/* The handler has no SA_RESTART, so system calls of the wait end with EINTR. */
static void signals_do_not_end_a_wait(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *holder = must_acquire(lock);
    struct sigaction action = {.sa_handler = count_signal};
    sigaction(SIGUSR1, &action, NULL);
    struct waiter waiter = {.lock = lock};
    pthread_t thread;
    pthread_create(&thread, NULL, wait_for_lock, &waiter);
    wait_for_queue(client, "a", 1);
    for (int i = 1; i <= 50; i++) {
        pthread_kill(thread, SIGUSR1);
        while (signal_count < i)
            sched_yield();
    }
    wait_for_queue(client, "a", 1);
    CHECK_OK(fencelock_release(holder, &err));
    pthread_join(thread, NULL);
    CHECK(fencelock_lease_is_held(waiter.lease));
    CHECK_EQ(signal_count, 50);
    fencelock_lease_free(holder), fencelock_lease_free(waiter.lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

/* The host has blocked a signal in its own threads. On a thread of the library, it would end the
 * process. */
static void signals_of_the_process_are_left_to_the_host(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &set, NULL);
    kill(getpid(), SIGTERM);
    CHECK_EQ(sigtimedwait(&set, NULL, &(struct timespec){.tv_sec = 20}), SIGTERM);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void a_panic_becomes_an_error(const void *) {
    fencelock_error *err;
    CHECK_EQ(fencelock_panic_for_test(&err), FENCELOCK_INTERNAL);
    CHECK(strstr(fencelock_error_message(err), "asked for by a test") != NULL);
    fencelock_error_free(err);
    CHECK_EQ(fencelock_panic_for_test(NULL), FENCELOCK_INTERNAL);
    fencelock_client *client = must_connect("memory:");
    CHECK_EQ(fencelock_panic_for_test(NULL), FENCELOCK_INTERNAL);
    fencelock_client_free(client);
}

struct log_capture {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    char last[512];
    fencelock_client *client;
};

static void capture_line(int32_t level, const char *message, void *data) {
    struct log_capture *log_capture = data;
    CHECK(level == FENCELOCK_LOG_WARNING || level == FENCELOCK_LOG_ERROR);
    CHECK(strchr(message, '\n') == NULL);
    /* The callback may call the library. */
    fencelock_info *info;
    CHECK_OK(fencelock_inspect(log_capture->client, "a", &info, &err));
    fencelock_info_free(info);
    pthread_mutex_lock(&log_capture->mutex);
    snprintf(log_capture->last, sizeof log_capture->last, "%s", message);
    pthread_cond_broadcast(&log_capture->changed);
    pthread_mutex_unlock(&log_capture->mutex);
}

static void never_logged(int32_t level, const char *message, void *) {
    FAIL("logged at %d: %s", level, message);
}

static void warnings_reach_the_log(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct log_capture log_capture = {.mutex = PTHREAD_MUTEX_INITIALIZER,
                                      .changed = PTHREAD_COND_INITIALIZER};
    log_capture.client = must_connect(fixture.url);
    fencelock_client *admin = must_connect(fixture.url);
    fencelock_set_log(never_logged, NULL);
    fencelock_set_log(capture_line, &log_capture);
    /* The ttl is short, so that the loss comes soon. With a shorter one, a busy machine could also
     * lose its ZooKeeper session. */
    fencelock_lock *lock = new_lock_with_ttl(log_capture.client, "a", 3000, true);
    fencelock_lease *lease = must_acquire(lock);
    CHECK_OK(fencelock_force_release(admin, "a", NULL, &err));
    CHECK_OK(fencelock_lease_wait_lost(lease, -1, NULL, &err));
    pthread_mutex_lock(&log_capture.mutex);
    /* On a young Redis, the acquire has warned about its wait. */
    while (log_capture.last[0] == '\0' || strstr(log_capture.last, "grace period") != NULL)
        pthread_cond_wait(&log_capture.changed, &log_capture.mutex);
    CHECK(strstr(log_capture.last, "\"a\"") != NULL || strstr(log_capture.last, "lock=") != NULL);
    pthread_mutex_unlock(&log_capture.mutex);
    fencelock_set_log(NULL, NULL);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(log_capture.client, &err));
    fencelock_client_free(log_capture.client);
    fencelock_client_free(admin);
    fixture_teardown(&fixture);
}

static long resident_kb(void) {
    long pages = 0;
    FILE *file = fopen("/proc/self/statm", "r");
    CHECK(file != NULL && fscanf(file, "%*s %ld", &pages) == 1);
    fclose(file);
    return pages * (sysconf(_SC_PAGESIZE) / 1024);
}

static void lock_and_unlock(fencelock_client *client, int first, int last) {
    char name[32];
    for (int i = first; i < last; i++) {
        /* The names differ, so that a leaking map of locks would grow. */
        snprintf(name, sizeof name, "n%d", i);
        fencelock_lock *lock;
        fencelock_lease *lease;
        CHECK_EQ(fencelock_lock_new(client, name, NULL, &lock, NULL), FENCELOCK_OK);
        CHECK_EQ(fencelock_acquire(lock, -1, &lease, NULL), FENCELOCK_OK);
        CHECK_EQ(fencelock_release(lease, NULL), FENCELOCK_OK);
        fencelock_lease_free(lease);
        fencelock_lock_free(lock);
    }
}

static void memory_is_flat(const void *) {
    fencelock_client *client = must_connect("memory:");
    long sizes[30] = {0};
    int round = 0;
    /* Pools and caches first fill up. A leak of 20 bytes for each lock grows by 60 KB in three
     * rounds, each time. */
    do {
        CHECK(round < 30);
        lock_and_unlock(client, round * 1000, (round + 1) * 1000);
        sizes[round++] = resident_kb();
    } while (round < 4 || sizes[round - 1] - sizes[round - 4] > 50);
    fencelock_client_free(client);
}

void define_robustness_tests(void) {
    TEST_EACH_BACKEND(SLOW, robustness, a_client_is_closed_during_calls_of_20_threads);
    TEST_EACH_BACKEND(SLOW, robustness, objects_are_freed_during_calls_of_20_threads);
    TEST_EACH_BACKEND(QUICK, robustness, g7_closing_ends_waits);
    TEST_EACH_BACKEND(SLOW, robustness, signals_do_not_end_a_wait);
    TEST_EACH_BACKEND(SLOW, robustness, signals_of_the_process_are_left_to_the_host);
    TEST(QUICK, robustness, a_panic_becomes_an_error);
    TEST_EACH_BACKEND(QUICK, robustness, warnings_reach_the_log);
    TEST(SLOW, robustness, memory_is_flat);
}
