/* The steps of the conformance cases: conformance_steps.c executes them, and conformance_values.c
 * checks their results. */
#ifndef TEST_CONFORMANCE_H
#define TEST_CONFORMANCE_H

#include <jansson.h>

#include "support.h"

enum kind { CLIENT, LOCK, LEASE, DETACHED, WAIT, STOPWATCH };

/* The objects that the steps created, by kind and name. A reused name hides the old object. */
struct entry {
    enum kind kind;
    char *name;
    void *object;
    double started;
    struct entry *previous;
};

/* The state of one running case. */
struct run {
    const struct fixture *fixture;
    const json_t *step;
    size_t number;
    struct entry *entries;
    /* The tokens of all leases, including those that are gone. */
    json_t *tokens;
};

/* Fails the test, and names the current step. */
[[noreturn]] void fail_step(const struct run *run, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Executes all steps, and fails the test on any difference. */
void run_steps(const struct fixture *fixture, const json_t *steps);

/* Returns true if an info matches `shows`. Otherwise writes the difference to `why`. `tokens` maps
 * names to numbers. */
bool info_matches(const json_t *shows, const fencelock_info *info, const json_t *tokens, char *why,
                  size_t size);

/* Returns a text of the cases, to be freed. Fails the test if the value is not a text. */
char *copy_text(const json_t *value);

#endif
