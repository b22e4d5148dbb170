#!/usr/bin/env bash
# Builds packages and their drivers, and copies them to target/bench/PROFILE, where no later build of
# the tests can replace them. It always builds the wheel, which the benchmark itself uses.
#
# usage: [PROFILE=dev] tests/bench/build.sh [node] [java] [locked] [kotlin] [c] [cli] [rust]
set -euo pipefail
cd "$(dirname "$0")/../.."
profile=${PROFILE:-release}
out=$PWD/target/bench/$profile built=target/${profile/dev/debug}
export CARGO_TARGET_DIR=$PWD/target PATH=$PWD/target/tools/bin:$PATH
packages=" $* "
wants() { [[ $packages == *" $1 "* ]]; }
package() { make "$@" PROFILE="$profile" PREFIX="$out" MVN_GOAL=package; }

make testkit
package python
mkdir -p "$out" && rm -rf "$out/python"
.venv/bin/python -m zipfile --extract "target/wheels/$profile"/fencelock-*.whl "$out/python"
# Installed packages have their bytecode, which the first lock of a process depends on.
.venv/bin/python -m compileall -q "$out/python"

# `make node` builds the same module, but compiles all dependencies again in another folder.
if wants node; then
	make bindings/node/node_modules/.package-lock.json
	cargo build --profile "$profile" -p fencelock-node
	rm -rf "$out/node" && mkdir "$out/node" && cp -R bindings/node/{lib,index.mjs,package.json} "$out/node"
	(source bindings/packaging/platform.sh "$built" && install "$built/$(library node)" "$out/node/fencelock.$node_platform.node")
fi
if wants kotlin; then package uniffi; fi
if wants java || wants locked || wants kotlin; then
	package java
	mvn -B -ntp -q -f tests/bench/java -Dbench.profile="$profile" $(wants kotlin && echo -Pkotlin) \
		-Dmdep.overWriteReleases compile dependency:copy-dependencies
fi
if wants c; then
	package c
	cc -std=c23 -D_GNU_SOURCE -O2 -Wall -Wextra -Wpedantic -Werror -Iinclude tests/bench/driver.c \
		-L"$out/lib" -Wl,-rpath,"$out/lib" -lfencelock -o "$out/c-driver"
fi
if wants cli; then package cli; fi
if wants rust; then
	cargo build --profile "$profile" -p fencelock-bench --features driver
	install "$built/bench-driver" "$out/rust-driver"
fi
