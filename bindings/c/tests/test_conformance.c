/* The cases that every language runs. The README of tests/conformance describes them. */
#include <stdio.h>
#include <stdlib.h>

#include "test_conformance.h"

static void run_case(const void *argument) {
    struct space space;
    space_start(&space, json_string_value(json_object_get(argument, "backend")));
    execute(&space, json_object_get(argument, "steps"));
    space_end(&space);
}

void add_conformance_tests(void) {
    FILE *script = popen("'" FENCELOCK_CONFORMANCE "/cases.py' c", "r");
    json_t *cases = json_loadf(script, JSON_ALLOW_NUL, NULL), *one;
    if (pclose(script) != 0 || cases == NULL)
        exit(2);
    size_t index;
    json_array_foreach(cases, index, one) {
        char name[320];
        snprintf(name, sizeof name, "conformance.%s", json_string_value(json_object_get(one, "name")));
        test_add(name, run_case, one, CLEAN, json_string_value(json_object_get(one, "skip")));
    }
}
