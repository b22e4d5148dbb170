#!/usr/bin/env bash
# Installs each package of this machine's platform in an empty folder, and takes a lock with it.
# The workflows run this on each system, so it needs only bash 3.2 and the tools of each language.
#
# usage: tests/platforms/try.sh PACKAGES PLATFORM [URL]    (such as target/packages macos-aarch64)
set -euo pipefail

packages=$(cd "$1" && pwd) platform=$2
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
# On Windows, a helper of the compiler can still have a file open.
trap 'cd / && rm -rf "$work" || true' EXIT
cp -R "$root"/tests/platforms/programs/* "$root"/bindings/node/tests/conformance \
    "$root"/bindings/python/tests/conformance_runner.py "$root"/tests/e2e/languages/Peer.java "$work"
cd "$work"

# Git's bash on Windows has its own names for folders.
url=${3:-file://$(pwd -W 2>/dev/null || pwd)/locks}
python=python3
[[ $platform != windows-* ]] || python=python

echo "== the command"
tar -xzf - <"$(echo "$packages"/fencelock-cli-*[0-9]-"$platform".tar.gz)"
fencelock=$(echo "$PWD"/fencelock-cli-*/bin)/fencelock
is_free() { "$fencelock" --url "$url" run -n try -- "$python" -c pass; }
is_free

echo "== Python"
$python -m venv venv
"$(dirname venv/*/activate)/python" -m pip install --quiet --no-index --only-binary :all: --find-links "$packages" fencelock
"$(dirname venv/*/activate)/python" program.py contend "$url" try | grep '"count": 200'
"$(dirname venv/*/activate)/python" program.py cancel "$url" try | grep LockLost
"$(dirname venv/*/activate)/python" program.py exit "$url" try
is_free

echo "== Node and WebAssembly"
echo '{}' >package.json
npm install --silent "$packages"/fencelock-[0-9]*.tgz "$packages"/fencelock-wasm-*.tgz
node program.mjs fencelock exit "$url" try
is_free
node program.mjs fencelock-wasm exit memory: try

echo "== Java"
cp "$packages"/fencelock-[0-9]*[0-9].jar fencelock.jar
: >turns
# One round, with a limit of one holder, a ttl of 30 s and no work.
run_java() {
    java --enable-native-access=ALL-UNNAMED -Dfencelock.tmpdir=copies -cp fencelock.jar Peer.java "$url" try 1 turns 1 30000 0 </dev/null
}
mkdir copies
run_java
is_free
# Windows can't delete a loaded library, so the next run deletes that copy.
if [[ $platform == windows-* ]]; then
    first=$(ls copies)
    touch -t 202001010000 "copies/$first"
    run_java
    [[ ! -e copies/$first ]] || exit 1
fi

echo "== C"
tar -xzf - <"$(echo "$packages"/fencelock-c-*[0-9]-"$platform".tar.gz)"
prefix=$(echo "$PWD"/fencelock-c-*)
cat >CMakeLists.txt <<'CMAKE'
cmake_minimum_required(VERSION 4.4)
project(try C)
find_package(fencelock REQUIRED)
foreach(library fencelock fencelock_static)
  add_executable(${library} program.c)
  target_link_libraries(${library} fencelock::${library})
  set_target_properties(${library} PROPERTIES RUNTIME_OUTPUT_DIRECTORY $<1:${CMAKE_SOURCE_DIR}/c>)
endforeach()
CMAKE
cmake -B build -DCMAKE_PREFIX_PATH="$prefix" >/dev/null
cmake --build build --config Release >/dev/null
for program in fencelock fencelock_static; do
    PATH=$prefix/bin:$PATH "c/$program" exit "$url" try
    is_free
done
