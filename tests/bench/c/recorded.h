/* The two script calls of one acquire and release, as the library sends them. */
#ifndef RECORDED_H
#define RECORDED_H

#include <hiredis.h>
#include <stdbool.h>

/* The words of a release: EVALSHA, hash, number of keys, four keys, owner value, channel prefix,
 * token, tombstone. */
enum { TOKEN_INDEX = 9, RELEASE_WORDS = 11, MAX_WORDS = 13 };

struct call {
    int count;
    char *words[MAX_WORDS];
};

struct recorded {
    struct call acquire, release;
};

/* Records the two calls of one `cycle` at the server. Afterwards the server knows the scripts. */
void record(struct recorded *recorded, const char *host, int port, void (*cycle)(void *), void *data);

/* Sends both calls and nothing else. Exits unless the lock was granted and released. */
void replay(redisContext *redis, const struct recorded *recorded);

/* Opens a connection, or exits. */
redisContext *connect_to(const char *host, int port);

/* Returns the reply, or exits if the reply is missing or an error. */
redisReply *checked(redisContext *redis, void *reply);

/* Prints a message and exits. */
_Noreturn void fail(const char *what, const char *why);

#endif
