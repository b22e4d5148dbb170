#!/usr/bin/env bash
# Generates the Kotlin and the Swift code for the native library, and copies the library to where
# each of them finds it.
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

generate() { # LANGUAGE FOLDER
    rm -rf "$2"
    ../../target/uniffi-bindgen/debug/fencelock-uniffi-bindgen "$1" "$built/$library" uniffi.toml "$2"
}

generate kotlin kotlin/target/generated-sources/uniffi
# uniffi's code causes warnings, and the build treats warnings as errors.
sed -i.before 's/^@file:Suppress(.*)/@file:Suppress("warnings")/' \
    kotlin/target/generated-sources/uniffi/dev/fencelock/kotlin/ffi/fencelock.kt
rm kotlin/target/generated-sources/uniffi/dev/fencelock/kotlin/ffi/*.before
# JNA looks for the library in this folder of the jar. It has its own names for systems and
# processors.
mkdir -p "kotlin/target/native/$system-$processor"
strip -x -o "kotlin/target/native/$system-$processor/$library" "$built/$library"

generate swift swift/generated
mv swift/generated/Fencelock.swift swift/Sources/Fencelock/Generated.swift
mv swift/generated/fencelock_uniffiFFI.h swift/Sources/fencelock_uniffiFFI/
rm -r swift/generated
