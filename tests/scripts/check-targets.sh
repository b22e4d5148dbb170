#!/usr/bin/env bash
# Runs clippy for WebAssembly, macOS and Windows, on any system. Nothing is linked or run.
#
# usage: tests/scripts/check-targets.sh [OPTION OF CARGO...]
set -euo pipefail
cd -P "$(dirname "$0")/../.."
wasm=wasm32-wasip2 macos=aarch64-apple-darwin windows=x86_64-pc-windows-msvc

get_std() { test -d "$(rustc --print target-libdir --target "$1")" || rustup target add "$1" >/dev/null 2>&1; }

if get_std $wasm; then
    CARGO_TARGET_WASM32_WASIP2_RUSTFLAGS='--cfg tokio_unstable' cargo clippy --target $wasm --target-dir target/macos "$@" \
        --package=fencelock-{wasm,platforms} -- -D warnings
else
    echo "SKIPPED $wasm, whose standard library only comes from rustup"
fi

if ! get_std $macos || ! get_std $windows; then
    # A standard library only works with the compiler that built it.
    rust=$PWD/target/tools/rust-targets
    tests/scripts/tools.sh conda "$rust" rust=1.96.0 rust-std-{$macos,$windows}=1.96.0
    export PATH=$rust/bin:$PATH
fi

# Some dependencies compile C code. A check doesn't need the result, so `true` is their compiler.
export "CC_${macos//-/_}=true" "AR_${macos//-/_}=true" "CC_${windows//-/_}=true"
# For MSVC, their build scripts also copy the archive.
archiver=$PWD/target/macos/empty-archive
mkdir -p target/macos
printf '#!/bin/sh\nfor word; do case $word in -out:*) : >"${word#-out:}" ;; esac; done\n' >"$archiver"
chmod +x "$archiver"
export "AR_${windows//-/_}=$archiver"
# `--test` adds the tests that cargo skips by default.
cargo clippy --target $macos --target-dir target/macos "$@" \
    --workspace --exclude fencelock-uniffi-bindgen --lib --bins --examples --tests --test '*' -- -D warnings
# The test kit needs Unix, so this checks no tests.
cargo clippy --target $windows --target-dir target/macos "$@" \
    --package=fencelock-{python,node,java,c,cli,examples,platforms} -- -D warnings
