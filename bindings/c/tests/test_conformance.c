/* The cases that every language runs. The README of tests/conformance describes them. */
#include <stdio.h>
#include <stdlib.h>

#include "test_conformance.h"

/* run.sh tells CTest that this exit code means "skipped". */
enum { EXIT_SKIPPED = 77 };

static void run_case(const void *file) {
    json_t *test = json_load_file(file, JSON_ALLOW_NUL, NULL);
    CHECK(test != NULL);
    const char *skip_reason = json_string_value(json_object_get(test, "skip"));
    if (skip_reason != NULL) {
        puts(skip_reason);
        json_decref(test);
        exit(EXIT_SKIPPED);
    }
    struct fixture fixture;
    fixture_setup(&fixture, json_string_value(json_object_get(test, "backend")));
    run_steps(&fixture, json_object_get(test, "steps"));
    fixture_teardown(&fixture);
    json_decref(test);
}

/* Listing writes each case to a file with the test's name, so that a test only parses its own. */
void define_conformance_tests(const char *selected) {
    if (selected != NULL) {
        define_test(QUICK, selected, run_case, selected);
        return;
    }
    FILE *script = popen("'" FENCELOCK_TESTS "/../../../tests/conformance/cases.py' c", "r");
    json_t *cases = json_loadf(script, JSON_ALLOW_NUL, NULL), *test;
    CHECK(pclose(script) == 0 && cases != NULL);
    size_t index;
    json_array_foreach(cases, index, test) {
        char name[320];
        snprintf(name, sizeof name, "conformance.%s", json_string_value(json_object_get(test, "name")));
        CHECK_EQ(json_dump_file(test, name, 0), 0);
        const char *backend = json_string_value(json_object_get(test, "backend"));
        define_test(tier_of_backend(backend), name, run_case, name);
    }
    json_decref(cases);
}
