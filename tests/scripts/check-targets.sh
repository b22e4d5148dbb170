#!/usr/bin/env bash
# Runs clippy for WebAssembly, macOS and Windows, on any system. Nothing is linked or run.
#
# usage: tests/scripts/check-targets.sh [OPTION OF CARGO...]
set -euo pipefail
cd -P "$(dirname "$0")/../.."
wasm=wasm32-wasip2 macos=aarch64-apple-darwin windows=x86_64-pc-windows-msvc

# Only rustup has the standard libraries that fit this compiler.
clippy_for() { # TARGET OPTION...
    if test -d "$(rustc --print target-libdir --target "$1")" || rustup target add "$1" >/dev/null 2>&1; then
        cargo clippy --target-dir target/macos --target "$@" -- -D warnings
    else
        echo "SKIPPED $1, because \`rustup target add $1\` failed"
    fi
}

CARGO_TARGET_WASM32_WASIP2_RUSTFLAGS='--cfg tokio_unstable' clippy_for $wasm "$@" --package=fencelock-{wasm,platforms}

# Some dependencies compile C or C++ code. A check doesn't need the result, so `true` is their compiler.
export "CC_${macos//-/_}=true" "CXX_${macos//-/_}=true" "AR_${macos//-/_}=true" "CC_${windows//-/_}=true"
# For MSVC, their build scripts also copy the archive.
archiver=$PWD/target/macos/empty-archive
mkdir -p target/macos
printf '#!/bin/sh\nfor word; do case $word in -out:*) : >"${word#-out:}" ;; esac; done\n' >"$archiver"
chmod +x "$archiver"
export "AR_${windows//-/_}=$archiver"
# `--test` adds the tests that cargo skips by default.
clippy_for $macos "$@" --workspace --exclude fencelock-uniffi-bindgen --lib --bins --examples --tests --test '*'
# The test kit needs Unix, so this checks no tests.
clippy_for $windows "$@" --package=fencelock-{python,node,java,c,cli,examples,platforms}
