#!/usr/bin/env bash
# Builds the program with the C locks for the benchmark.
#
# usage: tests/bench/c/build.sh PREFIX PROGRAM    (PREFIX is where `make c` installs)
set -euo pipefail
here=$(dirname "$0")
prefix=$(cd "$1" && pwd)
mkdir -p "$(dirname "$2")"
read -ra flags <<<"$(PKG_CONFIG_PATH=$prefix/lib/pkgconfig pkg-config --cflags --libs fencelock hiredis)"
cc -std=c11 -D_GNU_SOURCE -O2 -Wall -Wextra -Wpedantic -Werror "$here"/{peers,recorded}.c "${flags[@]}" \
    "-Wl,-rpath,$prefix/lib" -o "$2"
