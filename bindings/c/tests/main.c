/*
 * Lists the tests, or runs one of them. CTest starts this program once for each test; see run.sh.
 *
 * usage: tests [NAME]
 */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "support.h"

/* The name of the test to run, or NULL to list all names. */
static const char *selected;

void define_test(enum tier tier, const char *name, test_function run, const void *argument) {
    if (selected == NULL) {
        printf("%s %s\n", tier == SLOW ? "slow" : "quick", name);
    } else if (strcmp(name, selected) == 0) {
        run(argument);
        check_nothing_is_open();
        exit(0);
    }
}

static int is_forked_child;

static void on_fork(void) {
    is_forked_child = 1;
}

/* LeakSanitizer stays off if this function returns true. In a child, it would report memory that
 * only the stacks of the parent's threads refer to. */
int __lsan_is_turned_off(void) {
    return is_forked_child;
}

int main(int argc, char **argv) {
    selected = argc > 1 ? argv[1] : NULL;
    pthread_atfork(NULL, NULL, on_fork);
    define_argument_tests();
    define_option_tests();
    define_lease_tests();
    define_async_tests();
    define_robustness_tests();
    define_process_tests();
    define_package_tests();
    define_conformance_tests(selected);
    if (selected != NULL)
        FAIL("no test is named %s", selected);
}
