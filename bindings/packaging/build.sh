#!/usr/bin/env bash
# Builds the bindings for one platform. `dist.sh` packs the results.
#
# usage: bindings/packaging/build.sh TARGET PROFILE [PART...]
#
# TARGET is a target of rustc, or `host`. The parts are node, java, uniffi, c, cli, wasm, python
# and the names of other crates. The wheel goes to the folder `wheels` of the build.
#
# zig links for Linux. It uses the glibc of 2012, so the packages run on systems as old as RHEL 7.
set -euo pipefail
cd "$(dirname "$0")/../.."

target=$1 profile=$2
shift 2
parts=${*:-node java uniffi c cli python}
[[ $target != wasm32-* ]] || parts=${*:-wasm}
root=${CARGO_TARGET_DIR:-$PWD/target}
built=$root/${profile/dev/debug}
options=(--profile "$profile" --locked)
# Users of a package can't choose features, so it gets the login that is too slow to build each day.
[[ $profile != release || $target == wasm32-* ]] || options+=(--features fencelock/mongodb-aws)

set_cargo() { # KEY VALUE: sets a key of the target in cargo's configuration
    export "CARGO_TARGET_$(echo "$target" | tr 'a-z-' 'A-Z_')_$1=$2"
}

# cargo and maturin get the same compiler, so they share their dependencies.
use_zig() { # TARGET OF ZIG
    local cc=$root/$target/zig-cc ar=$root/$target/zig-ar
    printf '#!/bin/sh\nexec cargo-zigbuild zig cc -- -fno-sanitize=all -target %s "$@"\n' "$1" >"$cc"
    printf '#!/bin/sh\nexec cargo-zigbuild zig ar -- "$@"\n' >"$ar"
    chmod +x "$cc" "$ar"
    export "CC_${target//-/_}=$cc" "AR_${target//-/_}=$ar"
    set_cargo LINKER "$cc"
}

if [[ $target != host ]]; then
    test -d "$(rustc --print target-libdir --target "$target")" || rustup target add "$target"
    built=$root/$target/${profile/dev/debug}
    options+=(--target "$target")
    mkdir -p "$built"
fi
# For another platform, maturin only takes the version from this name.
wheel=(--out "$built/wheels" --interpreter python3.15)
case $target in
    *-linux-gnu)
        use_zig "${target%%-*}-linux-gnu.2.17"
        wheel+=(--compatibility manylinux_2_17)
        ;;
    *-linux-musl)
        use_zig "${target%%-*}-linux-musl"
        # Rust makes no shared libraries with a static musl.
        set_cargo RUSTFLAGS '-C target-feature=-crt-static'
        wheel+=(--compatibility musllinux_1_2)
        ;;
    *-windows-gnu)
        # napi's build wants this library, although it finds Node's functions at run time.
        export LIBNODE_PATH=$root/$target
        "${target%%-*}-w64-mingw32-gcc" -shared -xc /dev/null -o "$LIBNODE_PATH/libnode.dll"
        ;;
    # The Redis driver needs tokio's sockets, which are unstable on this target.
    wasm32-*) set_cargo RUSTFLAGS '--cfg tokio_unstable' ;;
esac

crates=
for part in $parts; do
    [[ $part == python ]] || crates+=" -p fencelock-$part"
done
# shellcheck disable=SC2086
[[ -z $crates ]] || cargo build "${options[@]}" $crates

# maturin adds the flag for musl itself. A repeated flag would make cargo build everything again.
[[ $target != *-musl ]] || set_cargo RUSTFLAGS ''
if [[ " $parts " == *" python "* ]]; then
    rm -rf "$built/wheels"
    maturin build --manifest-path bindings/python/Cargo.toml "${options[@]}" "${wheel[@]}"
fi
