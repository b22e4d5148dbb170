#include "support.h"

#include <ftw.h>
#include <netdb.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

const char *const BACKENDS[] = {"memory", "file", "redis", "mongodb", "zookeeper", NULL};

[[noreturn]] void fail_at(const char *file, int line, const char *format, ...) {
    va_list values;
    va_start(values, format);
    fprintf(stderr, "%s:%d: ", file, line);
    vfprintf(stderr, format, values);
    fprintf(stderr, "\n");
    va_end(values);
    _exit(EXIT_FAILURE);
}

double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

void sleep_ms(long ms) {
    struct timespec pause = {.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000};
    nanosleep(&pause, NULL);
}

unsigned random_below(unsigned limit) {
    static thread_local unsigned seed;
    if (seed == 0)
        seed = (unsigned)(now_s() * 1e6) ^ (unsigned)getpid() << 16;
    return (unsigned)rand_r(&seed) % limit;
}

/* Fails instead of skipping the test, because a run without servers must not look successful. */
static const char *server_url(const char *variable) {
    const char *url = getenv(variable);
    if (url == NULL)
        FAIL("%s is not set: run the tests with `testkit run`", variable);
    return url;
}

void fixture_setup(struct fixture *fixture, const char *backend) {
    /* The servers outlive this process, so the process id is a part of the name. */
    static unsigned number;
    char name[96];
    snprintf(name, sizeof name, "c-%ld-%llu-%u", (long)getpid(), (unsigned long long)(now_s() * 1e6),
             number++);
    memset(fixture, 0, sizeof *fixture);
    unsetenv("FENCELOCK_URL");
    if (strcmp(backend, "memory") == 0) {
        snprintf(fixture->url, sizeof fixture->url, "memory:%s", name);
    } else if (strcmp(backend, "file") == 0) {
        strcpy(fixture->directory, "/tmp/fencelock-c-XXXXXX");
        CHECK(mkdtemp(fixture->directory) != NULL);
        snprintf(fixture->url, sizeof fixture->url, "file://%s/locks", fixture->directory);
    } else if (strcmp(backend, "redis") == 0) {
        snprintf(fixture->server, sizeof fixture->server, "%s", server_url("FENCELOCK_TEST_REDIS_URL"));
        snprintf(fixture->prefix, sizeof fixture->prefix, "%s:", name);
        snprintf(fixture->url, sizeof fixture->url, "%s%cfl.prefix=%s", fixture->server,
                 strchr(fixture->server, '?') ? '&' : '?', fixture->prefix);
    } else {
        bool mongodb = strcmp(backend, "mongodb") == 0;
        const char *server =
            server_url(mongodb ? "FENCELOCK_TEST_MONGODB_URL" : "FENCELOCK_TEST_ZOOKEEPER_URL");
        snprintf(fixture->url, sizeof fixture->url, "%s%c%s%s", server, strchr(server, '?') ? '&' : '?',
                 mongodb ? "fl.collection=fencelock." : "fl.root=/", name);
    }
}

static int remove_entry(const char *path, const struct stat *, int, struct FTW *) {
    return remove(path);
}

void fixture_teardown(struct fixture *fixture) {
    if (fixture->directory[0] != '\0')
        nftw(fixture->directory, remove_entry, 16, FTW_DEPTH | FTW_PHYS);
}

static void send_bulk(FILE *server, const char *prefix, const char *text) {
    fprintf(server, "$%zu\r\n%s%s\r\n", strlen(prefix) + strlen(text), prefix, text);
}

void redis_command(const struct fixture *fixture, const char *command, const char *name,
                   const char *const *arguments, size_t number) {
    char host[256], port[16];
    if (sscanf(fixture->server, "redis://%255[^:/]:%15[0-9]", host, port) != 2)
        FAIL("no host and port in %s", fixture->server);
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *address;
    CHECK_EQ(getaddrinfo(host, port, &hints, &address), 0);
    int fd = socket(address->ai_family, SOCK_STREAM, 0);
    CHECK_EQ(connect(fd, address->ai_addr, address->ai_addrlen), 0);
    freeaddrinfo(address);
    FILE *server = fdopen(fd, "r+");
    fprintf(server, "*%zu\r\n", number + 2);
    send_bulk(server, "", command);
    send_bulk(server, fixture->prefix, name);
    for (size_t i = 0; i < number; i++)
        send_bulk(server, "", arguments[i]);
    fflush(server);
    char reply[512];
    CHECK(fgets(reply, sizeof reply, server) != NULL);
    if (reply[0] == '-')
        FAIL("%s: %s", command, reply);
    fclose(server);
}

enum tier tier_of_backend(const char *backend) {
    return strcmp(backend, "memory") == 0 || strcmp(backend, "redis") == 0 ? QUICK : SLOW;
}

void define_backend_tests(enum tier tier, const char *name, test_function run) {
    for (const char *const *backend = BACKENDS; *backend != NULL; backend++) {
        char full[160];
        snprintf(full, sizeof full, "%s[%s]", name, *backend);
        define_test(tier == SLOW ? SLOW : tier_of_backend(*backend), full, run, *backend);
    }
}

void check_code(const char *file, int line, const char *call, fencelock_code actual, fencelock_code expected,
                fencelock_error *err) {
    if (actual != expected)
        fail_at(file, line, "%s gives %s, not %s: %s", call, fencelock_code_name(actual),
                fencelock_code_name(expected), fencelock_error_message(err));
    if ((actual == FENCELOCK_OK) != (err == NULL))
        fail_at(file, line, "%s gives %s, and an error object does not go with it", call,
                fencelock_code_name(actual));
    fencelock_error_free(err);
}

fencelock_client *must_connect(const char *url) {
    fencelock_client *client;
    const char *tier = getenv("FENCELOCK_TEST_TIER");
    char long_timeouts[2048];
    /* In the quick tier, a stalled server must not fail a request. */
    if (tier != NULL && strcmp(tier, "quick") == 0) {
        snprintf(long_timeouts, sizeof long_timeouts,
                 "%s%cfl.connect_timeout_ms=60000&fl.request_timeout_ms=60000", url,
                 strchr(url, '?') ? '&' : '?');
        url = long_timeouts;
    }
    CHECK_OK(fencelock_connect(url, &client, &err));
    return client;
}

fencelock_lock *new_lock(fencelock_client *client, const char *name) {
    return new_lock_with_ttl(client, name, 0, true);
}

fencelock_lock *new_lock_with_ttl(fencelock_client *client, const char *name, int64_t ttl_ms, bool renew) {
    fencelock_lock_options *options = fencelock_lock_options_new();
    if (ttl_ms != 0)
        fencelock_lock_options_set_ttl_ms(options, ttl_ms);
    fencelock_lock_options_set_renew(options, renew);
    fencelock_lock *lock;
    CHECK_OK(fencelock_lock_new(client, name, options, &lock, &err));
    fencelock_lock_options_free(options);
    return lock;
}

fencelock_lease *must_acquire(fencelock_lock *lock) {
    fencelock_lease *lease;
    CHECK_OK(fencelock_acquire(lock, 60000, &lease, &err));
    return lease;
}

static void wait_for(fencelock_client *client, const char *name, size_t length, bool free) {
    double end = now_s() + 30;
    for (;;) {
        fencelock_info *info;
        CHECK_OK(fencelock_inspect(client, name, &info, &err));
        size_t actual = fencelock_info_queue_len(info);
        bool is_free = fencelock_info_state(info) == FENCELOCK_STATE_FREE;
        fencelock_info_free(info);
        if (actual == length && (is_free || !free))
            return;
        if (now_s() > end)
            FAIL("%zu waiters wait, not %zu; %s", actual, length, is_free ? "free" : "held");
        sleep_ms(2);
    }
}

void wait_for_queue(fencelock_client *client, const char *name, size_t length) {
    wait_for(client, name, length, false);
}

void wait_for_free(fencelock_client *client, const char *name) {
    wait_for(client, name, 0, true);
}

void wait_for_open_count(size_t number) {
    double end = now_s() + 30;
    while (fencelock_open_count_for_test() != number) {
        if (now_s() > end)
            FAIL("%zu objects are open, not %zu", fencelock_open_count_for_test(), number);
        sleep_ms(1);
    }
}

void check_nothing_is_open(void) {
    size_t open = fencelock_open_count_for_test();
    if (open != 0)
        FAIL("the test has left %zu objects open", open);
}
