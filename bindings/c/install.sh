#!/usr/bin/env bash
# Installs the header and both libraries from a cargo build, with the files for pkg-config and
# CMake. You can move the prefix as a whole afterwards.
#
# usage: bindings/c/install.sh BUILT PREFIX    (such as target/debug target/install)
set -euo pipefail

built=$1
prefix=$2
here=$(cd "$(dirname "$0")" && pwd)

header=$here/../../include/fencelock.h
version=$(sed -n 's/^#define FENCELOCK_VERSION "\(.*\)"$/\1/p' "$header")
IFS=. read -r major minor _ <<<"$version"
# The same rule as in build.rs: before 1.0, each minor version may change the interface.
abi=$major
((major > 0)) || abi=$major.$minor
# The output of rustc's `--print native-static-libs`, without the libraries that cc adds by itself.
static_libs="-lgcc_s -lutil -lrt -lpthread -lm -ldl"
if [[ $(uname) == Darwin ]]; then
    shared=libfencelock.$version.dylib soname=libfencelock.$abi.dylib plain=libfencelock.dylib
    from=libfencelock_c.dylib
    static_libs="-framework Security -framework SystemConfiguration -framework CoreFoundation -liconv"
else
    shared=libfencelock.so.$version soname=libfencelock.so.$abi plain=libfencelock.so
    from=libfencelock_c.so
fi

fill() { # TEMPLATE TARGET
    sed -e "s|@VERSION@|$version|g" -e "s|@MAJOR@|$major|g" -e "s|@MINOR@|$minor|g" \
        -e "s|@SHARED@|$shared|g" -e "s|@SONAME@|$soname|g" -e "s|@STATIC_LIBS@|$static_libs|g" \
        "$here/package/$1" >"$2"
}

mkdir -p "$prefix"/{include,lib/pkgconfig,lib/cmake/fencelock}
cp "$header" "$prefix/include/"
# Don't overwrite a library that a running program has mapped.
rm -f "$prefix/lib/"libfencelock.*
cp "$built/$from" "$prefix/lib/$shared"
ln -s "$shared" "$prefix/lib/$soname"
ln -s "$soname" "$prefix/lib/$plain"
cp "$built/libfencelock_c.a" "$prefix/lib/libfencelock.a"
fill fencelock.pc.in "$prefix/lib/pkgconfig/fencelock.pc"
fill fencelock-config.cmake.in "$prefix/lib/cmake/fencelock/fencelock-config.cmake"
fill fencelock-config-version.cmake.in "$prefix/lib/cmake/fencelock/fencelock-config-version.cmake"
echo "fencelock $version is in $prefix"
