/* Acquiring without blocking a thread: callbacks and cancellation. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "support.h"

enum { CANCEL_COUNT = 300 };

/* The result that a callback got. */
struct result {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    int calls;
    fencelock_code code;
    fencelock_lease *lease;
};

#define RESULT_INIT {.mutex = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER}

static void store_result(fencelock_code code, fencelock_lease *lease, fencelock_error *err, void *data) {
    struct result *result = data;
    if ((code == FENCELOCK_OK) != (lease != NULL) || (code == FENCELOCK_OK) != (err == NULL) ||
        fencelock_error_code(err) != code)
        FAIL("a callback got %s with %s lease and %s error", fencelock_code_name(code), lease ? "a" : "no",
             err ? "an" : "no");
    fencelock_error_free(err);
    pthread_mutex_lock(&result->mutex);
    result->calls++;
    result->code = code;
    result->lease = lease;
    pthread_cond_broadcast(&result->changed);
    pthread_mutex_unlock(&result->mutex);
}

static fencelock_code wait_for_result(struct result *result) {
    pthread_mutex_lock(&result->mutex);
    while (result->calls == 0)
        pthread_cond_wait(&result->changed, &result->mutex);
    fencelock_code code = result->code;
    pthread_mutex_unlock(&result->mutex);
    return code;
}

static void a_callback_is_called_once_with_the_outcome(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    struct result first = RESULT_INIT, second = RESULT_INIT, third = RESULT_INIT;
    CHECK_OK(fencelock_acquire_async(lock, -1, store_result, &first, NULL, &err));
    CHECK_EQ(wait_for_result(&first), FENCELOCK_OK);
    CHECK(fencelock_lease_is_held(first.lease));
    CHECK_OK(fencelock_acquire_async(lock, 50, store_result, &second, NULL, &err));
    CHECK_EQ(wait_for_result(&second), FENCELOCK_TIMEOUT);
    fencelock_op *op;
    CHECK_OK(fencelock_acquire_async(lock, -1, store_result, &third, &op, &err));
    wait_for_queue(client, "a", 1);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_release(first.lease, &err));
    CHECK_EQ(wait_for_result(&third), FENCELOCK_OK);
    /* Cancelling after the end has no effect. */
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
    CHECK(fencelock_lease_is_held(third.lease));
    CHECK(fencelock_lease_token(third.lease) > fencelock_lease_token(first.lease));
    fencelock_op_free(op);
    fencelock_op_free(op);
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_INVALID_ARGUMENT);
    fencelock_lease_free(first.lease), fencelock_lease_free(third.lease);
    CHECK_OK(fencelock_client_close(client, &err));
    CHECK(first.calls == 1 && second.calls == 1 && third.calls == 1);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void g7_a_cancelled_wait_leaves_nothing(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *holder = must_acquire(lock);
    struct result result = RESULT_INIT;
    fencelock_op *op;
    CHECK_OK(fencelock_acquire_async(lock, -1, store_result, &result, &op, &err));
    wait_for_queue(client, "a", 1);
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
    CHECK_EQ(wait_for_result(&result), FENCELOCK_CANCELLED);
    wait_for_queue(client, "a", 0);
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
    CHECK_EQ(result.calls, 1);
    CHECK(fencelock_lease_is_held(holder));
    fencelock_op_free(op);
    fencelock_lease_free(holder);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

/* The holder releases and acquires the lock repeatedly, so that cancels meet waits, grants and
 * releases. */
static void g7_300_cancels_at_random_moments_leave_nothing(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", 20000, true);
    /* They outlive the loop, so that a second callback would still be counted. */
    static struct result results[CANCEL_COUNT];
    int granted = 0, cancelled = 0;
    for (int i = 0; i < CANCEL_COUNT; i++) {
        fencelock_lease *holder = i % 2 ? must_acquire(lock) : NULL;
        struct result *result = &results[i];
        *result = (struct result)RESULT_INIT;
        fencelock_op *op;
        CHECK_OK(fencelock_acquire_async(lock, 30000, store_result, result, &op, &err));
        /* Cancel later and later, until a busy server has granted a lock in time. */
        sleep_ms(random_below(2) ? random_below(granted ? 4 : 4 + cancelled) : 0);
        if (random_below(2))
            fencelock_lease_free(holder);
        CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
        fencelock_code code = wait_for_result(result);
        if (code != FENCELOCK_OK)
            CHECK_EQ(code, FENCELOCK_CANCELLED);
        code == FENCELOCK_OK ? granted++ : cancelled++;
        fencelock_lease_free(result->lease);
        fencelock_lease_free(holder);
        fencelock_op_free(op);
    }
    CHECK(cancelled > 0 && granted > 0);
    wait_for_free(client, "a");
    fencelock_client *another = must_connect(fixture.url);
    fencelock_lock *other_lock = new_lock(another, "a");
    fencelock_lease *lease;
    /* A request that arrives after its cancellation may restore a queue entry for a moment. A leaked
     * lease would outlast this wait. */
    CHECK_OK(fencelock_acquire(other_lock, 10000, &lease, &err));
    fencelock_lease_free(lease);
    fencelock_lock_free(other_lock), fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(another, &err));
    CHECK_OK(fencelock_client_close(client, &err));
    for (int i = 0; i < CANCEL_COUNT; i++)
        CHECK_EQ(results[i].calls, 1);
    fencelock_client_free(another), fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void g7_closing_ends_waits_through_their_callbacks(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *holder = must_acquire(lock);
    struct result results[] = {RESULT_INIT, RESULT_INIT, RESULT_INIT, RESULT_INIT};
    for (int i = 0; i < 3; i++)
        CHECK_OK(fencelock_acquire_async(lock, -1, store_result, &results[i], NULL, &err));
    wait_for_queue(client, "a", 3);
    CHECK_OK(fencelock_client_close(client, &err));
    CHECK_OK(fencelock_acquire_async(lock, -1, store_result, &results[3], NULL, &err));
    for (int i = 0; i < 4; i++)
        CHECK_EQ(wait_for_result(&results[i]), FENCELOCK_CLOSED);
    fencelock_lease_free(holder);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

struct nested_call {
    fencelock_client *client;
    fencelock_lock *lock;
    struct result inner;
    struct result outer;
};

static void reentrant_callback(fencelock_code code, fencelock_lease *lease, fencelock_error *err,
                               void *data) {
    struct nested_call *nested_call = data;
    CHECK_EQ(code, FENCELOCK_OK);
    CHECK(err == NULL);
    fencelock_info *info;
    CHECK_OK(fencelock_inspect(nested_call->client, "a", &info, &err));
    CHECK_EQ(fencelock_info_token(info), fencelock_lease_token(lease));
    fencelock_info_free(info);
    fencelock_lock *other = new_lock(nested_call->client, "b");
    fencelock_lease *other_lease = must_acquire(other);
    CHECK_OK(fencelock_release(other_lease, &err));
    fencelock_lease_free(other_lease), fencelock_lock_free(other);
    CHECK_OK(fencelock_acquire_async(nested_call->lock, -1, store_result, &nested_call->inner, NULL, &err));
    CHECK_OK(fencelock_release(lease, &err));
    /* Blocks until another callback has run. That callback therefore needs another thread. */
    CHECK_EQ(wait_for_result(&nested_call->inner), FENCELOCK_OK);
    fencelock_lease_free(nested_call->inner.lease);
    store_result(FENCELOCK_OK, lease, NULL, &nested_call->outer);
}

static void a_callback_may_call_the_library(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct nested_call nested_call = {.inner = RESULT_INIT, .outer = RESULT_INIT};
    nested_call.client = must_connect(fixture.url);
    nested_call.lock = new_lock(nested_call.client, "a");
    CHECK_OK(fencelock_acquire_async(nested_call.lock, -1, reentrant_callback, &nested_call, NULL, &err));
    CHECK_EQ(wait_for_result(&nested_call.outer), FENCELOCK_OK);
    fencelock_lease_free(nested_call.outer.lease);
    fencelock_lock_free(nested_call.lock);
    CHECK_OK(fencelock_client_close(nested_call.client, &err));
    fencelock_client_free(nested_call.client);
    fixture_teardown(&fixture);
}

struct busy_call {
    fencelock_lease *lease;
    struct result result;
};

static void blocking_callback(fencelock_code code, fencelock_lease *lease, fencelock_error *err, void *data) {
    struct busy_call *busy_call = data;
    CHECK(code == FENCELOCK_OK && err == NULL);
    sleep_ms(7000);
    CHECK(fencelock_lease_is_held(lease));
    store_result(code, lease, NULL, &busy_call->result);
}

/* The callback keeps its thread busy for longer than the ttl. */
static void a_busy_callback_stops_no_renewal(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", 6000, true);
    struct busy_call busy_call = {.result = RESULT_INIT};
    CHECK_OK(fencelock_acquire_async(lock, -1, blocking_callback, &busy_call, NULL, &err));
    CHECK_EQ(wait_for_result(&busy_call.result), FENCELOCK_OK);
    CHECK_OK(fencelock_release(busy_call.result.lease, &err));
    fencelock_lease_free(busy_call.result.lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static pthread_barrier_t all_callbacks;

static void meeting_callback(fencelock_code code, fencelock_lease *lease, fencelock_error *err, void *data) {
    pthread_barrier_wait(&all_callbacks);
    store_result(code, lease, err, data);
}

/* Root ignores the limit on threads, so this leaves too little address space for another stack. */
static struct rlimit forbid_threads(void) {
    unsigned long pages;
    FILE *sizes = fopen("/proc/self/statm", "r");
    CHECK(sizes != NULL && fscanf(sizes, "%lu", &pages) == 1);
    fclose(sizes);
    struct rlimit before;
    CHECK(getrlimit(RLIMIT_AS, &before) == 0);
    struct rlimit tight = {pages * (rlim_t)sysconf(_SC_PAGESIZE) + (256 << 20), before.rlim_max};
    CHECK(setrlimit(RLIMIT_AS, &tight) == 0);
    return before;
}

/* The callbacks wait for each other, and the shortage outlasts the ttl of their leases. */
static void g4_callbacks_and_leases_survive_a_shortage_of_threads(const void *) {
    setenv("RUST_MIN_STACK", "536870912", 1);
    struct fixture fixture;
    fixture_setup(&fixture, "redis");
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *locks[] = {new_lock_with_ttl(client, "a", 6000, true), new_lock_with_ttl(client, "b", 6000, true)};
    struct result results[] = {RESULT_INIT, RESULT_INIT};
    pthread_barrier_init(&all_callbacks, NULL, 2);
    struct rlimit before = forbid_threads();
    for (int i = 0; i < 2; i++)
        CHECK_OK(fencelock_acquire_async(locks[i], -1, meeting_callback, &results[i], NULL, &err));
    sleep_ms(7000);
    CHECK_EQ(results[0].calls, 0);
    CHECK(setrlimit(RLIMIT_AS, &before) == 0);
    for (int i = 0; i < 2; i++) {
        CHECK_EQ(wait_for_result(&results[i]), FENCELOCK_OK);
        CHECK_OK(fencelock_release(results[i].lease, &err));
        fencelock_lease_free(results[i].lease);
        fencelock_lock_free(locks[i]);
    }
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

void define_async_tests(void) {
    TEST_EACH_BACKEND(QUICK, async, a_callback_is_called_once_with_the_outcome);
    TEST_EACH_BACKEND(QUICK, async, g7_a_cancelled_wait_leaves_nothing);
    TEST_EACH_BACKEND(SLOW, async, g7_300_cancels_at_random_moments_leave_nothing);
    TEST_EACH_BACKEND(QUICK, async, g7_closing_ends_waits_through_their_callbacks);
    TEST_EACH_BACKEND(QUICK, async, a_callback_may_call_the_library);
    TEST_EACH_BACKEND(SLOW, async, a_busy_callback_stops_no_renewal);
    TEST(SLOW, async, g4_callbacks_and_leases_survive_a_shortage_of_threads);
}
