/* Shared by the tests: a separate space in a backend for each test, and calls that must succeed. */
#ifndef SUPPORT_H
#define SUPPORT_H

#include <fencelock.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "harness.h"

/* Functions of the library with test hooks. No header declares them. */
fencelock_code fencelock_test_kind(size_t number, fencelock_error **err);
fencelock_code fencelock_test_panic(fencelock_error **err);
size_t fencelock_test_open(void);

/* The names of the backends, such as "memory" and "file", ending with NULL. */
extern const char *const BACKENDS[];

/* An empty space of a backend, for one test. */
struct space {
    char url[1024];
    /* For Redis: the server for raw commands, and the prefix of its keys. */
    char server[512], prefix[128];
    /* For files: the directory, which space_end() deletes. */
    char directory[64];
};

void space_start(struct space *space, const char *backend);
void space_end(struct space *space);

/* Sends COMMAND prefix+name ARGUMENTS... to the Redis server of a space. */
void redis_command(const struct space *space, const char *command, const char *name,
                   const char *const *arguments, size_t number);

/* Adds a test for each backend, as `name[backend]`. The test gets the name of the backend as its
 * argument. */
void test_on_each_backend(const char *name, test_function run, int leaves);

/* A clock in seconds; a pause; a random number from 0 to limit - 1. */
double now_s(void);
void sleep_ms(long ms);
unsigned random_below(unsigned limit);

/* Fails the test with the library's message unless the call returns the wanted code. Frees the
 * error. */
#define OK(call) CODE(call, FENCELOCK_OK)
#define CODE(call, wanted)                                                                         \
    do {                                                                                           \
        fencelock_error *err = NULL;                                                               \
        fencelock_code code_ = (call);                                                             \
        check_code(__FILE__, __LINE__, #call, code_, (wanted), err);                               \
    } while (0)
void check_code(const char *file, int line, const char *call, fencelock_code found,
                fencelock_code wanted, fencelock_error *err);

fencelock_client *connected(const char *url);
fencelock_lock *lock_of(fencelock_client *client, const char *name);
/* ttl_ms 0 = the default */
fencelock_lock *lock_with(fencelock_client *client, const char *name, int64_t ttl_ms, bool renew);
fencelock_lease *acquired(fencelock_lock *lock);

/* Wait until the backend shows this number of waiters, or until this number of objects is
 * open. */
void wait_for_queue(fencelock_client *client, const char *name, size_t length);
void wait_for_open(size_t number);
/* Waits until the lock is free and has no waiters. */
void wait_for_free(fencelock_client *client, const char *name);

void check_nothing_is_open(void);

/* Add the tests of each file. */
void add_argument_tests(void);
void add_lease_tests(void);
void add_async_tests(void);
void add_hostility_tests(void);
void add_process_tests(void);
void add_conformance_tests(void);
void add_package_tests(void);

#endif
