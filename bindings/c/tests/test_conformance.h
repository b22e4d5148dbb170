/* The steps of the conformance cases: conformance_steps.c executes them, and conformance_values.c
 * checks their results. */
#ifndef TEST_CONFORMANCE_H
#define TEST_CONFORMANCE_H

#include <jansson.h>

#include "support.h"

/* Executes all steps, and fails the test on any difference. */
void run_steps(const struct fixture *fixture, const json_t *steps);

/* Returns true if an info matches `shows`. Otherwise writes the difference to `why`. `tokens` maps
 * names to numbers. */
bool info_matches(const json_t *shows, const fencelock_info *info, const json_t *tokens, char *why,
                  size_t size);

/* Returns a text of the cases, to be freed. Fails the test if the value is not a text. */
char *copy_text(const json_t *value);

#endif
