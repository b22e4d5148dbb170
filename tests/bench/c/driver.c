/* Operates one lock in C for the benchmark: fencelock, its scripts alone, or a lock written by hand.
 * `src/driver.rs` describes the commands. */
#include <fencelock.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "recorded.h"

enum { TTL_MS = 30000 };

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

static void fencelock_cycle(void *lock) {
    fencelock_lease *lease;
    if (fencelock_acquire(lock, -1, &lease, NULL) != FENCELOCK_OK ||
        fencelock_release(lease, NULL) != FENCELOCK_OK)
        fail("fencelock", "acquire or release failed");
    fencelock_lease_free(lease);
}

struct scripts {
    redisContext *redis;
    struct recorded recorded;
};

static void scripts_cycle(void *data) {
    struct scripts *scripts = data;
    replay(scripts->redis, &scripts->recorded);
}

/* The lock that many services write by hand, without a queue, a token or renewals. */
static void handwritten_cycle(void *data) {
    static const char COMPARE_AND_DELETE[] =
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
    static char hash[41];
    static const char OWNER[] = "0123456789abcdef0123456789abcdef";
    redisContext *redis = data;
    if (hash[0] == '\0') {
        redisReply *loaded = checked(redis, redisCommand(redis, "SCRIPT LOAD %s", COMPARE_AND_DELETE));
        snprintf(hash, sizeof hash, "%s", loaded->str);
        freeReplyObject(loaded);
    }
    redisReply *reply = checked(redis, redisCommand(redis, "SET bench/by-hand %s NX PX %d", OWNER, TTL_MS));
    if (reply->type != REDIS_REPLY_STATUS)
        fail("SET NX PX", "the key exists");
    freeReplyObject(reply);
    reply = checked(redis, redisCommand(redis, "EVALSHA %s 1 bench/by-hand %s", hash, OWNER));
    if (reply->integer != 1)
        fail("compare and delete", "the key has another owner");
    freeReplyObject(reply);
}

struct subject {
    const char *name;
    void (*cycle)(void *);
    void *data;
};

static void print_cycles(const struct subject *subject, long count) {
    for (long i = 0; i < count; i++) {
        int64_t start = now_ns();
        subject->cycle(subject->data);
        printf("%s%" PRId64, i == 0 ? "[" : ",", now_ns() - start);
    }
    puts("]");
    fflush(stdout);
}

int main(int argc, char **argv) {
    char host[256], line[256];
    int port;
    long count;
    if (argc != 3 || sscanf(argv[1], "redis://%255[^:/]:%d", host, &port) != 2)
        fail("usage", "driver redis://HOST:PORT/ LOCK");

    fencelock_client *client;
    fencelock_lock *lock;
    if (fencelock_connect(argv[1], &client, NULL) != FENCELOCK_OK ||
        fencelock_lock_new(client, "bench/c", NULL, &lock, NULL) != FENCELOCK_OK)
        fail(argv[1], "no connection");
    struct scripts scripts = {.redis = connect_to(host, port)};
    record(&scripts.recorded, host, port, fencelock_cycle, lock);
    const struct subject subjects[] = {
        {"fencelock", fencelock_cycle, lock},
        {"scripts", scripts_cycle, &scripts},
        {"by-hand", handwritten_cycle, scripts.redis},
    };

    const struct subject *subject = NULL;
    for (size_t i = 0; i < sizeof subjects / sizeof *subjects; i++)
        if (strcmp(subjects[i].name, argv[2]) == 0)
            subject = &subjects[i];
    if (subject == NULL)
        fail("unknown lock", argv[2]);

    while (fgets(line, sizeof line, stdin) != NULL) {
        if (sscanf(line, "[\"cycles\",%ld]", &count) != 1)
            fail("unknown command", line);
        print_cycles(subject, count);
    }
    redisFree(scripts.redis);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    return 0;
}
