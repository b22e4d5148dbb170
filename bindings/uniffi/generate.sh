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

# shellcheck source=bindings/packaging/platform.sh
source ../packaging/platform.sh "$built"
library=$(library uniffi)

kotlin=../java/kotlin/target
generated=$kotlin/generated-sources/uniffi
rm -rf $generated
../../target/uniffi-bindgen/debug/fencelock-uniffi-bindgen "$built/$library" uniffi.toml $generated
# uniffi's code causes warnings, and the build treats warnings as errors. It also resumes coroutines
# on native threads, and has no hook to give those a class loader.
sed -i.before -e 's/^@file:Suppress(.*)/@file:Suppress("warnings")/' \
    -e 's/uniffiContinuationHandleMap.remove(data).resume(/dev.fencelock.kotlin.prepareNativeThread(); &/' \
    $generated/dev/fencelock/kotlin/ffi/fencelock.kt
rm $generated/dev/fencelock/kotlin/ffi/*.before
# JNA looks for the library in this folder of the jar.
mkdir -p "$kotlin/jna/$jna_platform"
strip -x -o "$kotlin/jna/$jna_platform/$library" "$built/$library"
