#!/usr/bin/env bash
# Measures the speeds that the pages publish, and writes them below target/bench. Without arguments,
# it also rewrites the tables of speed and their pictures in core/docs.
#
# usage: tests/bench/run.sh [--quick] [SECTION...]
set -euo pipefail
cd "$(dirname "$0")/../.."
out=target/bench
publish=$(($# == 0))
quick=
if [[ ${1:-} == --quick ]]; then quick=$1 && shift; fi
sections=$*

# The drivers use the optimised builds that users get.
make tools-bench testkit python node java c
mvn -B -ntp -q -f tests/bench/java compile dependency:copy-dependencies
export FENCELOCK_BENCH_PYTHON=$PWD/.venv/bin/python FENCELOCK_BENCH_C=$PWD/$out/driver-c
mkdir -p $out
read -ra flags <<<"$(PKG_CONFIG_PATH=target/install/lib/pkgconfig pkg-config --cflags --libs fencelock hiredis)"
cc -std=c11 -D_GNU_SOURCE -O2 -Wall -Wextra -Wpedantic -Werror tests/bench/c/*.c "${flags[@]}" \
	"-Wl,-rpath,$PWD/target/install/lib" -o "$FENCELOCK_BENCH_C"
# With fencelock-shared, core has the features that it has in the bindings, and isn't built again.
cargo build --quiet --release ${CI:+--locked} -p fencelock-bench -p fencelock-shared

# Each section only starts the servers that it needs, because even an idle ensemble uses the processor.
measure() { # SECTION SERVERS
	[[ -z $sections || " $sections " == *" $1 "* ]] || return 0
	FENCELOCK_TEST_TIER=all target/debug/testkit run "$2" target/release/fencelock-bench measure "$1" $out $quick
}
measure python-handover redis
measure languages redis
measure zookeeper-peers zookeeper
measure zookeeper-languages zookeeper
measure backends redis,mongodb,zookeeper
measure crowd redis,mongodb,zookeeper
measure sale redis,postgresql

if ((publish)); then
	printf '| fencelock | The other lock | Ratio | Median times |\n|---|---|--:|---|\n' |
		cat - $out/{python-handover,languages,zookeeper-peers,zookeeper-languages}.md |
		tests/scripts/publish.py speed
	tests/scripts/publish.py "backend speed" <$out/backends.md
	for section in crowd sale; do tests/scripts/publish.py $section <$out/$section.md; done
	cp $out/{speed,crowd,sale}.svg core/docs/
fi
