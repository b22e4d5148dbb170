#!/usr/bin/env bash
# Runs clippy on the workspace and its tests for macOS, on any system. Nothing is linked or run.
#
# usage: tests/scripts/check-macos.sh [OPTION OF CARGO...]
set -euo pipefail
cd "$(dirname "$0")/../.."
target=aarch64-apple-darwin

has_std() { test -d "$(rustc --print target-libdir --target $target)"; }

has_std || rustup target add $target >/dev/null 2>&1 || true
if ! has_std; then
    # A standard library only works with the compiler that built it.
    rust=$PWD/target/tools/rust-macos
    tests/scripts/tools.sh conda "$rust" rust=1.96.0 rust-std-$target=1.96.0
    export PATH=$rust/bin:$PATH
fi

# Some dependencies compile C code. A check doesn't need the result, so `true` is their compiler.
export "CC_${target//-/_}=true" "AR_${target//-/_}=true"
# `--test` adds the tests that cargo skips by default.
cargo clippy --target $target --target-dir target/macos "$@" \
    --workspace --exclude fencelock-uniffi-bindgen --lib --bins --examples --tests --test '*' -- -D warnings
