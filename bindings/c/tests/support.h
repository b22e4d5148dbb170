/* Shared by the tests: a fixture for each test, and calls that must succeed. */
#ifndef SUPPORT_H
#define SUPPORT_H

#include <fencelock.h>
#include <stddef.h>
#include <stdint.h>

#include "check.h"

/* Only unoptimised builds of the library have these functions. */
fencelock_code fencelock_kind_for_test(size_t number, fencelock_error **err);
fencelock_code fencelock_panic_for_test(fencelock_error **err);
size_t fencelock_open_count_for_test(void);
uint64_t fencelock_hash_options_for_test(const fencelock_client_options *client,
                                         const fencelock_lock_options *lock);

/* The names of the backends, such as "memory" and "file", ending with NULL. */
extern const char *const BACKENDS[];

/* An empty namespace in a backend, for one test. */
struct fixture {
    char url[1024];
    /* For Redis: the server for raw commands, and the prefix of its keys. */
    char server[512], prefix[128];
    /* For files: the directory, which fixture_teardown() deletes. */
    char directory[64];
};

void fixture_setup(struct fixture *fixture, const char *backend);
void fixture_teardown(struct fixture *fixture);

/* Sends COMMAND prefix+name ARGUMENTS... to the Redis server of a fixture. */
void redis_command(const struct fixture *fixture, const char *command, const char *name,
                   const char *const *arguments, size_t number);

typedef void (*test_function)(const void *argument);

/* A quick test must pass even if a process stalls for seconds. */
enum tier { QUICK, SLOW };

/* Prints the tier and name of a test, or runs the test and exits if it is the selected one. */
void define_test(enum tier tier, const char *name, test_function run, const void *argument);
/* Defines `name[backend]` for each backend. The test gets the backend's name as its argument. */
void define_backend_tests(enum tier tier, const char *name, test_function run);
/* Returns SLOW for a backend that the quick tier lacks. */
enum tier tier_of_backend(const char *backend);

#define TEST(tier, group, function) define_test(tier, #group "." #function, function, NULL)
#define TEST_EACH_BACKEND(tier, group, function) define_backend_tests(tier, #group "." #function, function)

/* Returns the seconds of a monotonic clock. */
double now_s(void);
void sleep_ms(long ms);
unsigned random_below(unsigned limit);

/* Fails the test with the library's message unless the call returns the expected code. Frees the
 * error. */
#define CHECK_OK(call) CHECK_CODE(call, FENCELOCK_OK)
#define CHECK_CODE(call, expected)                                     \
    do {                                                               \
        fencelock_error *err = NULL;                                   \
        fencelock_code code_ = (call);                                 \
        check_code(__FILE__, __LINE__, #call, code_, (expected), err); \
    } while (0)
void check_code(const char *file, int line, const char *call, fencelock_code actual, fencelock_code expected,
                fencelock_error *err);

fencelock_client *must_connect(const char *url);
fencelock_lock *new_lock(fencelock_client *client, const char *name);
/* ttl_ms 0 = the default */
fencelock_lock *new_lock_with_ttl(fencelock_client *client, const char *name, int64_t ttl_ms, bool renew);
fencelock_lease *must_acquire(fencelock_lock *lock);

/* Wait until the backend shows this number of waiters, or until this number of objects is
 * open. */
void wait_for_queue(fencelock_client *client, const char *name, size_t length);
void wait_for_open_count(size_t number);
/* Waits until the lock is free and has no waiters. */
void wait_for_free(fencelock_client *client, const char *name);

void check_nothing_is_open(void);

/* Define the tests of each file. */
void define_argument_tests(void);
void define_option_tests(void);
void define_lease_tests(void);
void define_async_tests(void);
void define_robustness_tests(void);
void define_process_tests(void);
void define_conformance_tests(const char *selected);
void define_package_tests(void);

#endif
