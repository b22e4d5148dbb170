/* Tests the installed package as a user finds it. package.sh does the work. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include "support.h"

static const char *const CHECKS[] = {
    "header_c23_gcc",
    "header_c23_clang",
    "header_cpp23_gcc",
    "header_cpp23_clang",
    "ignored_results_warn_in_c_gcc",
    "ignored_results_warn_in_c_clang",
    "ignored_results_warn_in_cpp_gcc",
    "ignored_results_warn_in_cpp_clang",
    "pkg_config_shared",
    "pkg_config_static",
    "cmake_shared",
    "cmake_static",
    "cmake_cpp",
    "moved_elsewhere",
    "only_fencelock_symbols",
    "soname_has_the_version",
    "every_function_of_the_header_is_exported",
    "everything_in_the_header_has_a_comment",
};

static void check(const void *name) {
    char command[512];
    snprintf(command, sizeof command, "%s/package.sh %s", FENCELOCK_TESTS, (const char *)name);
    int status = system(command);
    CHECK(WIFEXITED(status) && WEXITSTATUS(status) == 0);
}

void define_package_tests(void) {
    for (size_t i = 0; i < sizeof CHECKS / sizeof *CHECKS; i++) {
        char name[96];
        snprintf(name, sizeof name, "package.%s", CHECKS[i]);
        define_test(SLOW, name, check, CHECKS[i]);
    }
}
