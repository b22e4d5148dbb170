#!/usr/bin/env bash
# Builds the C tests and runs them against a library with test hooks.
#
# usage: bindings/c/tests/run.sh BUILT PREFIX plain|asan|valgrind [OPTION OF THE TESTS]...
#
# BUILT has libfencelock_c.so, built with the feature test-hooks. `make c` installs into PREFIX. The
# package tests use those files, as a user's program does.
#
# FENCELOCK_TEST_TIER=quick leaves out the slow tests, and needs nothing in PREFIX.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../../.." && pwd)
built=$(cd "$1" && pwd)
how=$3
export PREFIX=$2
shift 3

# Parts of the names of slow tests. All other tests must pass even if a process stalls for seconds.
slow=(
    '[file]' '[mongodb]' '[zookeeper]' package. processes.
    hostility.signals_ hostility.memory_is_flat during_calls_of_20_threads
    async.g7_300_cancels async.a_busy_callback
    leases.g2_the_lost_fd leases.waiting_for_the_loss leases.objects_may_be_freed
)
tier=${FENCELOCK_TEST_TIER-}
if [[ $tier == quick ]]; then
    for part in "${slow[@]}"; do set -- --without "$part" "$@"; done
else
    PREFIX=$(cd "$PREFIX" && pwd)
fi

work=$built/c-tests-$how
mkdir -p "$work"
# The library gets its package name, so that the loader finds it by its SONAME. Don't overwrite a
# library that the tests of another run have mapped.
soname=$(readelf -d "$built/libfencelock_c.so" | sed -n 's/.*SONAME.*\[\(.*\)\]/\1/p')
rm -f "$work/$soname"
cp "$built/libfencelock_c.so" "$work/$soname"
ln -sf "$soname" "$work/libfencelock.so"

strict=(-Wall -Wextra -Wpedantic -Werror)
flags=(-std=c11 -D_GNU_SOURCE -g -O1 "${strict[@]}")
[[ $how == asan ]] && flags+=(-fsanitize=address)
read -ra jansson <<<"$(pkg-config --cflags --libs jansson) -Wl,-rpath,$(pkg-config --variable=libdir jansson)"
cc "${flags[@]}" -I"$root/include" "-DFENCELOCK_TESTS=\"$here\"" \
    "-DFENCELOCK_CONFORMANCE=\"$root/tests/conformance\"" "$here"/{main,harness,support}.c "$here"/{test,conformance}_*.c \
    -L"$work" -lfencelock "-Wl,-rpath,$work" "${jansson[@]}" -pthread -o "$work/tests"

case $how in
valgrind)
    # valgrind runs one thread at a time. It must be fair, or a busy thread stops the renewals.
    exec valgrind --quiet --error-exitcode=98 --leak-check=no --fair-sched=yes \
        "$work/tests" "$@"
    ;;
*) exec "$work/tests" "$@" ;;
esac
