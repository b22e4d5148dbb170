/* Leases in C: exclusion between threads, loss through a descriptor, and ownership of objects. */
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "support.h"

enum { THREAD_COUNT = 8, ROUNDS = 25 };

struct race {
    fencelock_client *client;
    pthread_barrier_t barrier;
    /* Only the lock protects these fields. */
    long counter;
    uint64_t last_token;
};

static void *increment_counter(void *argument) {
    struct race *race = argument;
    fencelock_lock *lock = new_lock(race->client, "counter");
    pthread_barrier_wait(&race->barrier);
    for (int round = 0; round < ROUNDS; round++) {
        fencelock_lease *lease = must_acquire(lock);
        long counter = race->counter;
        uint64_t token = fencelock_lease_token(lease);
        if (token <= race->last_token)
            FAIL("token %llu came after %llu", (unsigned long long)token,
                 (unsigned long long)race->last_token);
        race->last_token = token;
        sched_yield();
        race->counter = counter + 1;
        CHECK_OK(fencelock_lease_check(lease, &err));
        CHECK_OK(fencelock_release(lease, &err));
        fencelock_lease_free(lease);
    }
    fencelock_lock_free(lock);
    return NULL;
}

static void g1_g3_threads_exclude_each_other(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    struct race race = {.client = must_connect(fixture.url)};
    pthread_t threads[THREAD_COUNT];
    pthread_barrier_init(&race.barrier, NULL, THREAD_COUNT);
    for (int i = 0; i < THREAD_COUNT; i++)
        pthread_create(&threads[i], NULL, increment_counter, &race);
    for (int i = 0; i < THREAD_COUNT; i++)
        pthread_join(threads[i], NULL);
    pthread_barrier_destroy(&race.barrier);
    CHECK_EQ(race.counter, THREAD_COUNT * ROUNDS);
    CHECK_OK(fencelock_client_close(race.client, &err));
    fencelock_client_free(race.client);
    fixture_teardown(&fixture);
}

static int is_readable(int fd, int timeout_ms) {
    struct pollfd poller = {.fd = fd, .events = POLLIN};
    int actual = poll(&poller, 1, timeout_ms);
    CHECK(actual >= 0);
    return actual == 1 && poller.revents == POLLIN;
}

static void g2_the_lost_fd_is_readable_from_the_deadline_on(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", 5000, false);
    fencelock_lease *lease = must_acquire(lock);
    int fd = fencelock_lease_lost_fd(lease);
    CHECK(fd >= 0);
    CHECK_EQ(fencelock_lease_lost_fd(lease), fd);
    CHECK(fencelock_lease_is_held(lease) && !is_readable(fd, 0));
    double start = now_s();
    int64_t left = fencelock_lease_remaining_ms(lease);
    CHECK(left > 0 && left <= 4948);
    CHECK(is_readable(fd, 20000));
    CHECK((now_s() - start) * 1000 >= (double)left - 1);
    CHECK(fencelock_lease_is_lost(lease) && !fencelock_lease_is_held(lease));
    bool lost = false;
    CHECK_OK(fencelock_lease_wait_lost(lease, -1, &lost, &err));
    CHECK(lost && is_readable(fd, 0));
    CHECK_CODE(fencelock_lease_check(lease, &err), FENCELOCK_LOST);
    CHECK_CODE(fencelock_release(lease, &err), FENCELOCK_LOST);
    /* The next lease is already lost at the first call for its descriptor. */
    fencelock_lease_free(lease);
    fencelock_lock *again = new_lock_with_ttl(client, "b", 100, false);
    lease = must_acquire(again);
    CHECK_OK(fencelock_lease_wait_lost(lease, -1, NULL, &err));
    CHECK(is_readable(fencelock_lease_lost_fd(lease), 20000));
    fencelock_lease_free(lease);
    fencelock_lock_free(again), fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void the_lost_fd_is_not_readable_after_a_release(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    int fd = fencelock_lease_lost_fd(lease);
    CHECK_OK(fencelock_release(lease, &err));
    bool lost = true;
    CHECK_OK(fencelock_lease_wait_lost(lease, -1, &lost, &err));
    CHECK(!lost);
    CHECK(!is_readable(fd, 200));
    CHECK(!fencelock_lease_is_lost(lease));
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void *wait_until_lost(void *lease) {
    bool lost = true;
    CHECK_OK(fencelock_lease_wait_lost(lease, -1, &lost, &err));
    CHECK(!lost);
    return NULL;
}

static void waiting_for_the_loss_keeps_no_lease(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    bool lost = true;
    CHECK_OK(fencelock_lease_wait_lost(lease, 20, &lost, &err));
    CHECK(!lost);
    CHECK_CODE(fencelock_lease_wait_lost(lease, -2, &lost, &err), FENCELOCK_INVALID_ARGUMENT);
    pthread_t thread;
    pthread_create(&thread, NULL, wait_until_lost, lease);
    sleep_ms(50);
    fencelock_lease_free(lease);
    pthread_join(thread, NULL);
    wait_for_free(client, "a");
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void objects_may_be_freed_in_any_order(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", 2000, true);
    fencelock_client_free(client);
    fencelock_lease *lease = must_acquire(lock);
    fencelock_lock_free(lock);
    /* Only the lease still refers to the client. The client's watchdog must continue to renew the
     * lease. */
    sleep_ms(3000);
    CHECK(fencelock_lease_is_held(lease));
    CHECK_OK(fencelock_lease_renew(lease, &err));
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_lease_free(lease);
    fixture_teardown(&fixture);
}

static void g5_try_acquire_is_a_failure_on_a_held_lock(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease, *second = (fencelock_lease *)(void *)&fixture;
    CHECK_OK(fencelock_try_acquire(lock, &lease, &err));
    CHECK_CODE(fencelock_try_acquire(lock, &second, &err), FENCELOCK_TIMEOUT);
    CHECK(second == NULL);
    CHECK_CODE(fencelock_acquire(lock, 0, &second, &err), FENCELOCK_TIMEOUT);
    CHECK_CODE(fencelock_acquire(lock, 20, &second, &err), FENCELOCK_TIMEOUT);
    /* The withdrawal may be late. Until then, a forced release would hand the lock to this waiter. */
    wait_for_queue(client, "a", 0);
    bool ended = false;
    fencelock_client *admin = must_connect(fixture.url);
    CHECK_OK(fencelock_force_release(admin, "a", &ended, &err));
    CHECK(ended);
    CHECK_OK(fencelock_force_release(admin, "a", &ended, &err));
    CHECK(!ended);
    fencelock_client_free(admin);
    CHECK_CODE(fencelock_release(lease, &err), FENCELOCK_LOST);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    CHECK(fencelock_client_is_closed(client));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void g12_a_detached_lease_outlives_its_object(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "job");
    fencelock_lease *lease = must_acquire(lock);
    const char *detached;
    char copy[256];
    CHECK(fencelock_lease_detach(lease, NULL, NULL) == FENCELOCK_INVALID_ARGUMENT);
    CHECK_OK(fencelock_lease_detach(lease, &detached, &err));
    snprintf(copy, sizeof copy, "%s", detached);
    fencelock_lease_free(lease);
    CHECK(fencelock_resume(client, NULL, &lease, NULL) == FENCELOCK_INVALID_ARGUMENT && lease == NULL);
    CHECK(fencelock_resume(client, copy, NULL, NULL) == FENCELOCK_INVALID_ARGUMENT);
    CHECK_OK(fencelock_resume(client, copy, &lease, &err));
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

/* Starts a Redis for one test. Returns a stream to the test kit, whose end stops that server. */
static FILE *start_own_redis(char *url, int size) {
    const char *testkit = getenv("FENCELOCK_TEST_KIT");
    CHECK(testkit != NULL);
    int ends[2];
    CHECK_EQ(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends), 0);
    if (fork() == 0) {
        dup2(ends[1], STDIN_FILENO);
        dup2(ends[1], STDOUT_FILENO);
        execl(testkit, testkit, "serve", "redis", (char *)NULL);
        _exit(127);
    }
    close(ends[1]);
    FILE *kit = fdopen(ends[0], "r");
    CHECK(fgets(url, size, kit) != NULL);
    url[strcspn(url, "\n")] = '\0';
    return kit;
}

static void check_that_a_restored_key_runs_out(bool (*shows_loss)(const fencelock_lease *)) {
    /* Under valgrind, the restored key is first renewed about 3 s after the grant. */
    enum { TTL_MS = 6000 };
    char url[256], reply[8];
    FILE *kit = start_own_redis(url, sizeof url);
    fencelock_client *client = must_connect(url);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", TTL_MS, true);
    fencelock_lease *lease = must_acquire(lock), *next = NULL;
    CHECK(dprintf(fileno(kit), "restart\n") > 0);
    CHECK(fgets(reply, sizeof reply, kit) != NULL);

    fencelock_client *other = must_connect(url);
    fencelock_lock *rival = new_lock(other, "a");
    CHECK_CODE(fencelock_acquire(rival, 2 * TTL_MS, &next, &err), FENCELOCK_TIMEOUT);
    CHECK(shows_loss(lease));
    CHECK_OK(fencelock_acquire(rival, TTL_MS + 2000, &next, &err));

    CHECK_OK(fencelock_release(next, &err));
    fencelock_lease_free(next);
    fencelock_lease_free(lease);
    fencelock_lock_free(rival);
    fencelock_lock_free(lock);
    fencelock_client_free(other);
    fencelock_client_free(client);
    fclose(kit);
    wait(NULL);
}

static bool is_not_held(const fencelock_lease *lease) { return !fencelock_lease_is_held(lease); }

static bool has_readable_lost_fd(const fencelock_lease *lease) {
    struct pollfd lost = {.fd = fencelock_lease_lost_fd(lease), .events = POLLIN};
    return poll(&lost, 1, 20000) == 1;
}

static void g4_a_restored_key_runs_out_once_is_held_was_false(const void *) {
    check_that_a_restored_key_runs_out(is_not_held);
}

static void g4_a_restored_key_runs_out_once_is_lost_was_true(const void *) {
    check_that_a_restored_key_runs_out(fencelock_lease_is_lost);
}

static void g4_a_restored_key_runs_out_once_the_lost_fd_is_readable(const void *) {
    check_that_a_restored_key_runs_out(has_readable_lost_fd);
}

static void g4_a_flush_frees_the_name(const void *) {
    /* With an empty prefix, the name of redis_command() is the argument of FLUSHDB. */
    struct fixture own = {};
    FILE *kit = start_own_redis(own.server, sizeof own.server);
    fencelock_client *client = must_connect(own.server), *other = must_connect(own.server);
    fencelock_lock *lock = new_lock_with_ttl(client, "a", 600000, true), *rival = new_lock(other, "a");
    fencelock_lease *lease = must_acquire(lock), *next = NULL;
    redis_command(&own, "FLUSHDB", "SYNC", NULL, 0);
    CHECK_CODE(fencelock_lease_renew(lease, &err), FENCELOCK_LOST);
    CHECK_OK(fencelock_acquire(rival, 10000, &next, &err));

    CHECK_OK(fencelock_release(next, &err));
    fencelock_lease_free(next);
    fencelock_lease_free(lease);
    fencelock_lock_free(rival);
    fencelock_lock_free(lock);
    fencelock_client_free(other);
    fencelock_client_free(client);
    fclose(kit);
    wait(NULL);
}

void define_lease_tests(void) {
    TEST_EACH_BACKEND(QUICK, leases, g1_g3_threads_exclude_each_other);
    TEST_EACH_BACKEND(SLOW, leases, g2_the_lost_fd_is_readable_from_the_deadline_on);
    TEST_EACH_BACKEND(QUICK, leases, the_lost_fd_is_not_readable_after_a_release);
    TEST(SLOW, leases, waiting_for_the_loss_keeps_no_lease);
    TEST_EACH_BACKEND(SLOW, leases, objects_may_be_freed_in_any_order);
    TEST_EACH_BACKEND(QUICK, leases, g5_try_acquire_is_a_failure_on_a_held_lock);
    TEST(QUICK, leases, g12_a_detached_lease_outlives_its_object);
    TEST(SLOW, leases, g4_a_restored_key_runs_out_once_is_held_was_false);
    TEST(SLOW, leases, g4_a_restored_key_runs_out_once_is_lost_was_true);
    TEST(SLOW, leases, g4_a_restored_key_runs_out_once_the_lost_fd_is_readable);
    TEST(SLOW, leases, g4_a_flush_frees_the_name);
}
