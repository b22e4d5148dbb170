#!/usr/bin/env bash
# Builds the C tests against a library with test hooks, and runs them with CTest.
#
# usage: bindings/c/tests/run.sh BUILT PREFIX plain|asan|valgrind [OPTION OF ctest]...
#
# BUILT has libfencelock_c.so, built with the feature test-hooks. `make c` installs into PREFIX. The
# package tests use those files, as a user's program does.
#
# FENCELOCK_TEST_TIER=quick leaves out the slow tests, and needs nothing in PREFIX.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
built=$(cd "$1" && pwd)
mode=$3
export PREFIX=$2
shift 3

# Patterns of the tests to leave out.
excluded='^$'
slow_backends='\[(file|mongodb|zookeeper)\]'
if [[ ${FENCELOCK_TEST_TIER-} == quick ]]; then
    # All other tests must pass even if a process stalls for seconds.
    excluded+="|$slow_backends|^package|^processes|robustness.signals_|memory_is_flat|20_threads"
    excluded+='|async.(g7_300_cancels|a_busy_callback)'
    excluded+='|leases.(g2_the_lost_fd|waiting_for_the_loss|objects_may_be_freed)'
else
    PREFIX=$(cd "$PREFIX" && pwd)
fi
# The C interface is the same on all backends, and the memory of both checkers grows.
[[ $mode == plain ]] || excluded+="|$slow_backends|^package|memory_is_flat"

flags=(-std=c11 -D_GNU_SOURCE -g -O1 -Wall -Wextra -Wpedantic -Werror)
launcher=
case $mode in
asan)
    flags+=(-fsanitize=address)
    # GCC 12's AddressSanitizer keeps allocator locks that other threads held at a fork, so a child
    # may hang in malloc.
    excluded+='|processes.g9'
    ;;
valgrind)
    # valgrind runs one thread at a time. It must be fair, or a busy thread stops the renewals. The
    # requests of many threads would still reach a server too late.
    launcher='valgrind --quiet --error-exitcode=98 --leak-check=no --fair-sched=yes'
    excluded+='|^conformance|(20_threads|threads_exclude_each_other)\[redis\]'
    ;;
esac

# A new folder, because the tests of another run may have mapped the old library.
rm -rf "$built/c-tests-$mode"
mkdir "$built/c-tests-$mode"
cd "$built/c-tests-$mode"
# The loader finds the library by its SONAME.
soname=$(readelf -d "$built/libfencelock_c.so" | sed -n 's/.*SONAME.*\[\(.*\)\]/\1/p')
cp "$built/libfencelock_c.so" "$soname"
read -ra jansson <<<"$(pkg-config --cflags --libs jansson) -Wl,-rpath,$(pkg-config --variable=libdir jansson)"
cc "${flags[@]}" -I"$here/../../../include" "-DFENCELOCK_TESTS=\"$here\"" \
    "$here"/{main,support}.c "$here"/{test,conformance}_*.c \
    "$soname" "-Wl,-rpath,$PWD" "${jansson[@]}" -pthread -ldl -o tests

# The library must never print, so any output fails a test. Only a hang reaches the timeout.
./tests | while read -r name; do
    echo "add_test(\"$name\" $launcher ./tests \"$name\")"
    echo "set_tests_properties(\"$name\" PROPERTIES FAIL_REGULAR_EXPRESSION . SKIP_RETURN_CODE 77 TIMEOUT 240)"
done >CTestTestfile.cmake
exec ctest --output-on-failure --no-tests=error --exclude-regex "$excluded" "$@"
