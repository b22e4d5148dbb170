/* A setter replaces its earlier value, so that one options object can serve several calls. */
#include <arpa/inet.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "support.h"

/* Calls a setter twice on the variable `options`. */
#define SET_BACK(setter, first, second) (setter(options, first), setter(options, second))

/* Returns how many of four attempts hold the lock at the same time. */
static int count_holders(fencelock_client *client, const fencelock_lock_options *options) {
    fencelock_lock *lock;
    fencelock_lease *leases[4];
    int count = 0;
    CHECK_OK(fencelock_lock_new(client, "a", options, &lock, &err));
    while (count < 4 && fencelock_try_acquire(lock, &leases[count], NULL) == FENCELOCK_OK)
        count++;
    for (int i = 0; i < count; i++) {
        CHECK_OK(fencelock_release(leases[i], &err));
        fencelock_lease_free(leases[i]);
    }
    fencelock_lock_free(lock);
    return count;
}

static void g1_shared_can_be_set_back(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock_options *options = fencelock_lock_options_new();
    fencelock_lock_options_set_shared(options, true);
    CHECK_EQ(count_holders(client, options), 4);
    fencelock_lock_options_set_shared(options, false);
    CHECK_EQ(count_holders(client, options), 1);
    fencelock_lock_options_set_limit(options, 2);
    CHECK_EQ(count_holders(client, options), 2);
    fencelock_lock_options_free(options);
    fencelock_client_free(client);
}

static void g1_the_limit_can_be_set_back(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock_options *options = fencelock_lock_options_new();
    SET_BACK(fencelock_lock_options_set_limit, 3, 1);
    CHECK_EQ(count_holders(client, options), 1);
    /* As in every language, a reader has no limit, not even 1. */
    fencelock_lock *lock;
    fencelock_lock_options_set_shared(options, true);
    CHECK_CODE(fencelock_lock_new(client, "a", options, &lock, &err), FENCELOCK_INVALID_ARGUMENT);
    fencelock_lock_options_free(options);
    fencelock_client_free(client);
}

/* Checks that the second value changes the options, and that the first one restores them. */
#define CHECK_SETS_BACK(kind, option, first, second)                     \
    do {                                                                 \
        fencelock_##kind##_options_set_##option(kind, first);            \
        uint64_t before = fencelock_hash_options_for_test(client, lock); \
        fencelock_##kind##_options_set_##option(kind, second);           \
        CHECK(fencelock_hash_options_for_test(client, lock) != before);  \
        fencelock_##kind##_options_set_##option(kind, first);            \
        CHECK(fencelock_hash_options_for_test(client, lock) == before);  \
    } while (0)
#define PAIR(one, other) one, other

static void each_setter_can_be_set_back(const void *) {
    fencelock_client_options *client = fencelock_client_options_new();
    fencelock_lock_options *lock = fencelock_lock_options_new();
    CHECK_SETS_BACK(lock, timeout_ms, -1, 0);
    CHECK_SETS_BACK(lock, ttl_ms, 30000, 100);
    CHECK_SETS_BACK(lock, renew, true, false);
    CHECK_SETS_BACK(lock, max_hold_ms, -1, 100);
    CHECK_SETS_BACK(lock, min_hold_ms, 0, 100);
    CHECK_SETS_BACK(lock, shared, false, true);
    CHECK_SETS_BACK(lock, fair, false, true);
    CHECK(fencelock_hash_options_for_test(NULL, lock) == fencelock_hash_options_for_test(NULL, NULL));
    CHECK_SETS_BACK(lock, limit, 1, 2);
    CHECK_SETS_BACK(lock, metadata, "a", "b");
    CHECK_SETS_BACK(lock, group, "a", "b");

    CHECK_SETS_BACK(client, connect_timeout_ms, 5000, 1);
    CHECK_SETS_BACK(client, request_timeout_ms, 2000, 1);
    CHECK_SETS_BACK(client, lazy, false, true);
    fencelock_client_options_set_replicas_auto(client);
    CHECK_SETS_BACK(client, replicas, 0, 1);
    CHECK_SETS_BACK(client, restart_grace_ms, 1500, 0);
    CHECK_SETS_BACK(client, longest_ttl_ms, 30000, 3000);
    CHECK_SETS_BACK(client, prefix, "fencelock:", "");
    CHECK_SETS_BACK(client, collection, "fencelock.locks", "a.b");
    CHECK_SETS_BACK(client, root, "/fencelock", "/a");
    CHECK_SETS_BACK(client, node_layout, "curator", "plain");
    CHECK_SETS_BACK(client, password_file, "a", "b");
    CHECK_SETS_BACK(client, tls_ca, "a", "b");
    CHECK_SETS_BACK(client, tls_cert, PAIR("a", "b"), PAIR("c", "d"));
    fencelock_lock_options_free(lock);
    fencelock_client_options_free(client);
}

/* Checks the first request that a listening socket gets, and closes that socket. */
static void *check_login(void *listener) {
    char request[1024] = "";
    int connection = accept(*(int *)listener, NULL, NULL);
    CHECK(read(connection, request, sizeof request - 1) > 0);
    CHECK(strstr(request, "current") != NULL && strstr(request, "earlier") == NULL);
    close(*(int *)listener);
    close(connection);
    return NULL;
}

static void credentials_can_be_set_back(const void *) {
    fencelock_client *client;
    fencelock_client_options *options = fencelock_client_options_new();
    SET_BACK(fencelock_client_options_set_username, "earlier", "");
    SET_BACK(fencelock_client_options_set_password, "earlier", "");
    /* This backend rejects any login. */
    CHECK_OK(fencelock_connect_with("memory:", options, &client, &err));
    fencelock_client_free(client);

    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, (struct sockaddr *)&address, size) == 0 && listen(listener, 1) == 0);
    CHECK_EQ(getsockname(listener, (struct sockaddr *)&address, &size), 0);
    char url[64];
    snprintf(url, sizeof url, "redis-sentinel://127.0.0.1:%d/main", ntohs(address.sin_port));
    pthread_t sentinel;
    CHECK_EQ(pthread_create(&sentinel, NULL, check_login, &listener), 0);
    SET_BACK(fencelock_client_options_set_sentinel_auth, PAIR("earlier", "earlier"), PAIR(NULL, "current"));
    CHECK_CODE(fencelock_connect_with(url, options, &client, &err), FENCELOCK_UNAVAILABLE);
    pthread_join(sentinel, NULL);
    fencelock_client_options_free(options);
}

void define_option_tests(void) {
    TEST(QUICK, options, g1_shared_can_be_set_back);
    TEST(QUICK, options, g1_the_limit_can_be_set_back);
    TEST(QUICK, options, each_setter_can_be_set_back);
    TEST(SLOW, options, credentials_can_be_set_back);
}
