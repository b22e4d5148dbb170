/* Forks at any moment, and exits during any call. */
#include <glob.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "support.h"

/* Ends a child without the exit handlers of its parent. */
[[noreturn]] static void exit_without_handlers(void) {
    fflush(NULL);
    _exit(0);
}

static void check_child_succeeds(pid_t child) {
    int status;
    CHECK_EQ(waitpid(child, &status, 0), child);
    CHECK(WIFEXITED(status) && WEXITSTATUS(status) == 0);
}

static void never_called(fencelock_code, fencelock_lease *, fencelock_error *, void *) {
    FAIL("called");
}

static void use_inherited_objects(fencelock_client *client, fencelock_lock *lock, fencelock_lease *lease,
                                  fencelock_op *op) {
    const fencelock_code forked = FENCELOCK_FORKED;
    fencelock_lock *other;
    fencelock_lease *none;
    fencelock_info *info;
    fencelock_info_list *list;
    CHECK(!fencelock_lease_is_held(lease) && !fencelock_lease_is_lost(lease));
    CHECK_EQ(fencelock_lease_remaining_ms(lease), 0);
    CHECK_CODE(fencelock_lease_check(lease, &err), forked);
    CHECK_CODE(fencelock_lease_renew(lease, &err), forked);
    CHECK_CODE(fencelock_lease_wait_lost(lease, -1, NULL, &err), forked);
    CHECK_EQ(fencelock_lease_lost_fd(lease), -1);
    CHECK_CODE(fencelock_release(lease, &err), forked);
    CHECK_CODE(fencelock_acquire(lock, -1, &none, &err), forked);
    CHECK_CODE(fencelock_try_acquire(lock, &none, &err), forked);
    CHECK_CODE(fencelock_acquire_async(lock, -1, never_called, NULL, NULL, &err), forked);
    CHECK_EQ(fencelock_op_cancel(op), forked);
    CHECK_CODE(fencelock_lock_new(client, "b", NULL, &other, &err), forked);
    CHECK_CODE(fencelock_inspect(client, "a", &info, &err), forked);
    CHECK_CODE(fencelock_list(client, &list, &err), forked);
    CHECK_CODE(fencelock_force_release(client, "a", NULL, &err), forked);
    CHECK_CODE(fencelock_client_close(client, &err), forked);
    fencelock_op_free(op);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void free_result(fencelock_code, fencelock_lease *lease, fencelock_error *err, void *) {
    fencelock_lease_free(lease);
    fencelock_error_free(err);
}

static void g9_a_child_touches_nothing_of_its_parent(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    fencelock_op *op;
    CHECK_OK(fencelock_acquire_async(lock, -1, free_result, NULL, &op, &err));
    wait_for_queue(client, "a", 1);
    for (int runs_exit_handlers = 0; runs_exit_handlers < 2; runs_exit_handlers++) {
        pid_t child = fork();
        if (child == 0) {
            use_inherited_objects(client, lock, lease, op);
            if (runs_exit_handlers)
                exit(0);
            exit_without_handlers();
        }
        check_child_succeeds(child);
        CHECK(fencelock_lease_is_held(lease));
        wait_for_queue(client, "a", 1);
    }
    CHECK_EQ(fencelock_op_cancel(op), FENCELOCK_OK);
    wait_for_queue(client, "a", 0);
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_op_free(op);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    wait_for_open_count(0);
    fixture_teardown(&fixture);
}

static void g9_a_new_client_in_a_child_works(const void *backend) {
    bool zookeeper = strcmp(backend, "zookeeper") == 0, memory = strcmp(backend, "memory") == 0;
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    pid_t child = fork();
    if (child == 0) {
        fencelock_client *own;
        if (zookeeper) {
            CHECK_CODE(fencelock_connect(fixture.url, &own, &err), FENCELOCK_UNSUPPORTED);
            exit_without_handlers();
        }
        own = must_connect(fixture.url);
        fencelock_lock *same = new_lock(own, "a"), *another = new_lock(own, "b");
        fencelock_lease *none;
        if (!memory)
            CHECK_CODE(fencelock_try_acquire(same, &none, &err), FENCELOCK_TIMEOUT);
        fencelock_lease *held = must_acquire(another);
        CHECK_OK(fencelock_release(held, &err));
        fencelock_lease_free(held), fencelock_lock_free(same), fencelock_lock_free(another);
        fencelock_client_free(own);
        check_nothing_is_open();
        exit(0);
    }
    check_child_succeeds(child);
    CHECK(fencelock_lease_is_held(lease));
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

static void g4_a_killed_holder_blocks_for_its_ttl_at_most(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    pid_t holder = fork();
    if (holder == 0) {
        must_acquire(new_lock_with_ttl(must_connect(fixture.url), "a", 500, true));
        raise(SIGKILL);
    }
    int status;
    CHECK_EQ(waitpid(holder, &status, 0), holder);
    CHECK(WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease;
    CHECK_OK(fencelock_acquire(lock, 5000, &lease, &err));
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

struct callers {
    fencelock_client *client;
    volatile bool stop;
};

static void *keep_calling(void *argument) {
    struct callers *callers = argument;
    while (!callers->stop) {
        fencelock_lock *lock = new_lock(callers->client, "a");
        fencelock_lease *lease;
        (void)fencelock_acquire(lock, 0, &lease, NULL);
        fencelock_lease_free(lease);
        fencelock_lock_free(lock);
    }
    return NULL;
}

static void g9_a_child_forked_during_calls_does_not_hang(const void *) {
    struct callers callers = {.client = must_connect("memory:")};
    pthread_t threads[4];
    for (int i = 0; i < 4; i++)
        pthread_create(&threads[i], NULL, keep_calling, &callers);
    for (int i = 0; i < 30; i++) {
        pid_t child = fork();
        if (child == 0) {
            fencelock_client *own = must_connect("memory:");
            fencelock_lock *lock = new_lock(own, "a");
            fencelock_lease *lease = must_acquire(lock);
            CHECK_OK(fencelock_release(lease, &err));
            if (i % 2)
                exit(0);
            exit_without_handlers();
        }
        check_child_succeeds(child);
    }
    callers.stop = true;
    for (int i = 0; i < 4; i++)
        pthread_join(threads[i], NULL);
    fencelock_client_free(callers.client);
}

typedef void (*exit_scenario)(const char *url);

static void *wait_forever(void *lock) {
    fencelock_lease *lease;
    (void)fencelock_acquire(lock, -1, &lease, NULL);
    return NULL;
}

static void with_a_held_lease(const char *url) {
    fencelock_lock *lock = new_lock(must_connect(url), "a");
    must_acquire(lock);
}

static void with_a_renewal(const char *url) {
    fencelock_lock *lock = new_lock_with_ttl(must_connect(url), "a", 300, true);
    must_acquire(lock);
    sleep_ms(80 + random_below(60));
}

static void with_waits(const char *url) {
    fencelock_client *client = must_connect(url);
    fencelock_lock *lock = new_lock(client, "a");
    must_acquire(lock);
    pthread_t thread;
    pthread_create(&thread, NULL, wait_forever, lock);
    CHECK_OK(fencelock_acquire_async(lock, -1, free_result, NULL, NULL, &err));
    wait_for_queue(client, "a", 2);
}

static void with_everything_freed(const char *url) {
    fencelock_client *client = must_connect(url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease_free(must_acquire(lock));
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static fencelock_lease *lease_released_at_exit;

static void release_at_exit(void) {
    CHECK_EQ(fencelock_lease_renew(lease_released_at_exit, NULL), FENCELOCK_OK);
    CHECK_EQ(fencelock_release(lease_released_at_exit, NULL), FENCELOCK_OK);
    fencelock_lease_free(lease_released_at_exit);
}

/* This handler is registered before the library's own handler, so it runs after it. */
static void with_a_handler_that_runs_late(const char *url) {
    atexit(release_at_exit);
    lease_released_at_exit = must_acquire(new_lock(must_connect(url), "a"));
}

static void with_a_handler_that_runs_early(const char *url) {
    fencelock_client *client = must_connect(url);
    atexit(release_at_exit);
    lease_released_at_exit = must_acquire(new_lock(client, "a"));
}

static atomic_bool is_logging, is_torn_down;

static void log_until_torn_down(int32_t, const char *, void *) {
    CHECK(!is_torn_down);
    is_logging = true;
    while (!is_torn_down)
        sleep_ms(1);
}

static void tear_down(void) {
    is_torn_down = true;
    sleep_ms(200);
}

/* The host destroys its logger after the library's exit handler, while warnings are still queued. */
static void g7_no_callback_starts_after_the_exit_handler(const void *) {
    pid_t child = fork();
    if (child == 0) {
        atexit(tear_down);
        fencelock_set_log(log_until_torn_down, NULL);
        fencelock_lock *lock = new_lock_with_ttl(must_connect("memory:"), "a", 100, false);
        for (int i = 0; i < 4; i++)
            must_acquire(lock);
        while (!is_logging)
            sleep_ms(1);
        exit(0);
    }
    check_child_succeeds(child);
}

static const exit_scenario EXIT_SCENARIOS[] = {with_a_held_lease,
                                               with_a_renewal,
                                               with_waits,
                                               with_everything_freed,
                                               with_a_handler_that_runs_late,
                                               with_a_handler_that_runs_early};

/* Ends processes in many ways. Each must end quickly, silently and with code 0, and free the lock
 * at once. */
static void g7_exit_is_quick_and_quiet_and_releases(const void *backend) {
    struct fixture fixture;
    fixture_setup(&fixture, backend);
    for (size_t i = 0; i < sizeof EXIT_SCENARIOS / sizeof *EXIT_SCENARIOS; i++) {
        int pipe_fds[2];
        CHECK_EQ(pipe(pipe_fds), 0);
        double forked_at = now_s();
        pid_t child = fork();
        if (child == 0) {
            /* CTest treats any output as a failure. */
            EXIT_SCENARIOS[i](fixture.url);
            double now = now_s();
            CHECK_EQ(write(pipe_fds[1], &now, sizeof now), sizeof now);
            exit(0);
        }
        close(pipe_fds[1]);
        double exited_at;
        if (read(pipe_fds[0], &exited_at, sizeof exited_at) != sizeof exited_at)
            FAIL("scenario %zu ended early", i);
        /* The child got the lock quickly only if the previous child released it. */
        if (exited_at - forked_at > 10)
            FAIL("the scenario before %zu kept the lock", i);
        close(pipe_fds[0]);
        check_child_succeeds(child);
        /* The limit is 500 ms. The margin is for a busy machine. */
        if (now_s() - exited_at > 2.5)
            FAIL("scenario %zu took %.2f s", i, now_s() - exited_at);
    }
    fencelock_client *client = must_connect(fixture.url);
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease;
    double start = now_s();
    CHECK_OK(fencelock_acquire(lock, 20000, &lease, &err));
    CHECK(now_s() - start < 3);
    CHECK_OK(fencelock_release(lease, &err));
    fencelock_lease_free(lease), fencelock_lock_free(lock);
    CHECK_OK(fencelock_client_close(client, &err));
    fencelock_client_free(client);
    fixture_teardown(&fixture);
}

/* A forked child begins with one thread, whatever the test's process has started. */
static void g9_an_unused_lazy_client_starts_no_thread(const void *) {
    pid_t child = fork();
    if (child == 0) {
        fencelock_client *client = must_connect("redis://127.0.0.1:1/?fl.lazy=true");
        fencelock_lock_free(new_lock(client, "a"));
        CHECK_OK(fencelock_client_close(client, &err));
        fencelock_client_free(client);
        glob_t threads;
        CHECK_EQ(glob("/proc/self/task/*", 0, NULL, &threads), 0);
        CHECK_EQ(threads.gl_pathc, 1);
        exit_without_handlers();
    }
    check_child_succeeds(child);
}

void define_process_tests(void) {
    TEST(SLOW, processes, g9_an_unused_lazy_client_starts_no_thread);
    TEST_EACH_BACKEND(SLOW, processes, g4_a_killed_holder_blocks_for_its_ttl_at_most);
    TEST_EACH_BACKEND(SLOW, processes, g9_a_child_touches_nothing_of_its_parent);
    TEST_EACH_BACKEND(SLOW, processes, g9_a_new_client_in_a_child_works);
    TEST(SLOW, processes, g9_a_child_forked_during_calls_does_not_hang);
    TEST(SLOW, processes, g7_no_callback_starts_after_the_exit_handler);
    TEST_EACH_BACKEND(SLOW, processes, g7_exit_is_quick_and_quiet_and_releases);
}
