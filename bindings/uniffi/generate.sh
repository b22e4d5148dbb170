#!/usr/bin/env bash
# Generates the Kotlin code for the native library, and copies the library to where JNA finds it.
#
# usage: bindings/uniffi/generate.sh FOLDER
#
# FOLDER is the folder in which cargo has built fencelock-uniffi. `make uniffi` also builds the tool
# fencelock-uniffi-bindgen. The generated files aren't committed.
set -euo pipefail
built=$(cd "$1" && pwd)
cd "$(dirname "$0")"

library=libfencelock_uniffi.so
system=linux
if [[ $(uname -s) == Darwin ]]; then
    library=libfencelock_uniffi.dylib
    system=darwin
fi
case $(uname -m) in
    x86_64) processor=x86-64 ;;
    arm64 | aarch64) processor=aarch64 ;;
    *) processor=$(uname -m) ;;
esac

kotlin=../java/kotlin/target
generated=$kotlin/generated-sources/uniffi
rm -rf $generated
../../target/uniffi-bindgen/debug/fencelock-uniffi-bindgen kotlin "$built/$library" uniffi.toml $generated
# uniffi's code causes warnings, and the build treats warnings as errors.
sed -i.before 's/^@file:Suppress(.*)/@file:Suppress("warnings")/' $generated/dev/fencelock/kotlin/ffi/fencelock.kt
rm $generated/dev/fencelock/kotlin/ffi/*.before
# JNA looks for the library in this folder of the jar. It has its own names for systems and
# processors.
mkdir -p "$kotlin/native/$system-$processor"
strip -x -o "$kotlin/native/$system-$processor/$library" "$built/$library"
