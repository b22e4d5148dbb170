#include "recorded.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

_Noreturn void fail(const char *what, const char *why) {
    fprintf(stderr, "%s: %s\n", what, why);
    exit(1);
}

redisContext *connect_to(const char *host, int port) {
    redisContext *redis = redisConnect(host, port);
    if (redis == NULL || redis->err != 0)
        fail("Redis", redis != NULL ? redis->errstr : "no memory");
    return redis;
}

redisReply *checked(redisContext *redis, void *reply) {
    redisReply *checked = reply;
    if (checked == NULL)
        fail("Redis", redis->errstr);
    if (checked->type == REDIS_REPLY_ERROR)
        fail("Redis", checked->str);
    return checked;
}

static int hex(char digit) {
    return digit <= '9' ? digit - '0' : (digit | 32) - 'a' + 10;
}

/* Returns a quoted word from a line of MONITOR, without its escapes. `end` points after its closing
 * quote. */
static char *unquoted(const char *from, const char **end) {
    static const char ESCAPES[] = "n\nr\rt\ta\ab\b";
    char *word = malloc(strlen(from) + 1), *to = word;
    for (from++; *from != '"' && *from != '\0'; from++) {
        if (*from != '\\') {
            *to++ = *from;
        } else if (*++from == 'x') {
            *to++ = (char)(hex(from[1]) << 4 | hex(from[2]));
            from += 2;
        } else {
            const char *escape = *from == '\0' ? NULL : strchr(ESCAPES, *from);
            *to++ = escape != NULL ? escape[1] : *from;
        }
    }
    *to = '\0';
    *end = from + (*from == '"');
    return word;
}

/* Splits a line like `1700000000.123456 [0 127.0.0.1:4711] "EVALSHA" "..."` into words. Commands
 * inside a script have `lua` instead of the address. This skips them. */
static bool parse(const char *line, struct call *call) {
    memset(call, 0, sizeof *call);
    if (strstr(line, " lua] ") != NULL)
        return false;
    for (const char *next = strchr(line, '"'); next != NULL; next = strchr(next, '"')) {
        char *word = unquoted(next, &next);
        if (call->count == 0 && strcasecmp(word, "EVALSHA") != 0) {
            free(word);
            return false;
        }
        if (call->count == MAX_WORDS)
            fail("MONITOR", line);
        call->words[call->count++] = word;
    }
    return call->count > 0;
}

void record(struct recorded *recorded, const char *host, int port, void (*cycle)(void *), void *data) {
    redisContext *monitor = connect_to(host, port), *marker = connect_to(host, port);
    struct call *calls[] = {&recorded->acquire, &recorded->release};
    size_t found = 0;
    /* The first cycle loads the scripts. */
    cycle(data);
    freeReplyObject(checked(monitor, redisCommand(monitor, "MONITOR")));
    cycle(data);
    freeReplyObject(checked(marker, redisCommand(marker, "ECHO the-cycle-is-over")));
    for (bool over = false; !over;) {
        void *line;
        struct call call;
        if (redisGetReply(monitor, &line) != REDIS_OK)
            fail("MONITOR", monitor->errstr);
        const char *text = checked(monitor, line)->str;
        over = strstr(text, "\"the-cycle-is-over\"") != NULL;
        if (parse(text, &call)) {
            if (found == 2)
                fail("more than two calls in one cycle", text);
            *calls[found++] = call;
        }
        freeReplyObject(line);
    }
    if (found != 2 || recorded->release.count != RELEASE_WORDS)
        fail("MONITOR", "expected one acquire call and one release call");
    redisFree(monitor), redisFree(marker);
}

static redisReply *send_call(redisContext *redis, const struct call *call) {
    return checked(redis, redisCommandArgv(redis, call->count, (const char **)call->words, NULL));
}

void replay(redisContext *redis, const struct recorded *recorded) {
    redisReply *token = send_call(redis, &recorded->acquire);
    if (token->type != REDIS_REPLY_STRING)
        fail("the acquire script", "not granted");
    struct call release = recorded->release;
    release.words[TOKEN_INDEX] = token->str;
    redisReply *reply = send_call(redis, &release);
    freeReplyObject(token);
    if (reply->type != REDIS_REPLY_STRING || strcmp(reply->str, "released") != 0)
        fail("the release script", "not released");
    freeReplyObject(reply);
}
