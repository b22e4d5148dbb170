# Describes the platform of a cargo build, in the names that each language uses.
#
# usage: source bindings/packaging/platform.sh BUILT    (such as target/debug or target/TARGET/release)
# shellcheck shell=bash disable=SC2034

target=$(basename "$(dirname "$1")")
case $target in
    *-*-*-* | *-apple-darwin | wasm32-*) ;;
    *) target=$(rustc -vV | sed -n 's/^host: //p') ;;
esac
processor=${target%%-*}
node_processor=${processor/x86_64/x64}
node_processor=${node_processor/aarch64/arm64}

# `platform` names the archives and the folder in the jar. JNA has no name for musl.
library_prefix=lib library_suffix=.so program_suffix='' jna_platform=''
case $target in
    *-linux-gnu*)
        platform=linux-$processor node_platform=linux-$node_processor-gnu
        jna_platform=linux-${processor/_/-}
        ;;
    *-linux-musl*) platform=linux-musl-$processor node_platform=linux-$node_processor-musl ;;
    *-apple-darwin)
        platform=macos-$processor node_platform=darwin-$node_processor library_suffix=.dylib
        jna_platform=darwin-${processor/_/-}
        ;;
    *-windows-*)
        # Node itself is built with MSVC, and also loads a library that MinGW has built.
        platform=windows-$processor node_platform=win32-$node_processor-msvc
        library_prefix='' library_suffix=.dll program_suffix=.exe
        ;;
    wasm32-wasip2) platform=wasm library_prefix='' library_suffix=.wasm ;;
    *) echo "fencelock supports Linux, macOS, Windows and wasm32-wasip2, but not $target" >&2 && exit 1 ;;
esac

library() { # BINDING: prints the name of its shared library
    echo "${library_prefix}fencelock_$1$library_suffix"
}
