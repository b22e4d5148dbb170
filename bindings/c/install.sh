#!/usr/bin/env bash
# Installs the header and both libraries from a cargo build, with the files for pkg-config and
# CMake. You can move the prefix as a whole afterwards.
#
# usage: bindings/c/install.sh BUILT PREFIX    (such as target/debug target/install)
set -euo pipefail

built=$1
prefix=${2:?name the folder to install into}
here=$(cd "$(dirname "$0")" && pwd)

header=$here/../../include/fencelock.h
version=$(sed -n 's/^#define FENCELOCK_VERSION "\(.*\)"$/\1/p' "$header")
IFS=. read -r major minor _ <<<"$version"
# The same rule as in build.rs: before 1.0, each minor version may change the interface.
abi=$major
((major > 0)) || abi=$major.$minor
# shellcheck source=bindings/packaging/platform.sh
source "$here/../packaging/platform.sh" "$built"

mkdir -p "$prefix"/{include,lib/pkgconfig,lib/cmake/fencelock}
cp "$header" "$prefix/include/"

link_versions() { # SONAME PLAIN
    ln -sf "${shared#lib/}" "$prefix/lib/$1"
    ln -sf "$1" "$prefix/lib/$2"
    link_property="IMPORTED_SONAME \"$1\""
}

copy_import_library() { # FROM TO
    mkdir -p "$prefix/bin"
    cp "$built/$1" "$prefix/$2"
    link_property="IMPORTED_IMPLIB \"\${_fencelock_prefix}/$2\""
}

# `static_libs` is the output of rustc's `--print native-static-libs`, without what cc adds by itself.
static=lib/libfencelock.a built_static=libfencelock_c.a
windows_libs="advapi32 bcrypt crypt32 iphlpapi kernel32 ntdll ole32 oleaut32 userenv ws2_32"
case $target in
    *-linux-*)
        shared=lib/libfencelock.so.$version static_libs="-lgcc_s -lutil -lrt -lpthread -lm -ldl"
        link_versions "libfencelock.so.$abi" libfencelock.so
        ;;
    *-darwin)
        shared=lib/libfencelock.$version.dylib
        static_libs="-framework Security -framework SystemConfiguration -framework CoreFoundation -liconv"
        link_versions "libfencelock.$abi.dylib" libfencelock.dylib
        ;;
    # An import library contains the name of its DLL, so the DLL keeps the name that cargo gave it.
    *-windows-gnu)
        shared=bin/fencelock_c.dll static_libs="-l${windows_libs// / -l} -l:libpthread.a"
        copy_import_library libfencelock_c.dll.a lib/libfencelock.dll.a
        ;;
    *-windows-msvc)
        shared=bin/fencelock_c.dll static_libs=${windows_libs// /;}
        static=lib/fencelock_static.lib built_static=fencelock_c.lib
        copy_import_library fencelock_c.dll.lib lib/fencelock.lib
        ;;
esac
# Don't overwrite a library that a running program has mapped. Other versions stay for their programs.
rm -f "$prefix/$shared" "$prefix/$static"
cp "$built/$(library c)" "$prefix/$shared"
cp "$built/$built_static" "$prefix/$static"

fill() { # TEMPLATE TARGET
    sed -e "s|@VERSION@|$version|g" -e "s|@MAJOR@|$major|g" -e "s|@MINOR@|$minor|g" \
        -e "s|@SHARED@|$shared|g" -e "s|@LINK_PROPERTY@|$link_property|g" \
        -e "s|@STATIC@|$static|g" -e "s|@STATIC_LIBS@|$static_libs|g" "$here/package/$1" >"$2"
}

fill fencelock.pc.in "$prefix/lib/pkgconfig/fencelock.pc"
fill fencelock-config.cmake.in "$prefix/lib/cmake/fencelock/fencelock-config.cmake"
fill fencelock-config-version.cmake.in "$prefix/lib/cmake/fencelock/fencelock-config-version.cmake"
echo "fencelock $version is in $prefix"
