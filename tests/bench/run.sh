#!/usr/bin/env bash
# Measures speed against the targets. Every figure is a ratio to a bare request or to a peer,
# measured in the same run. Writes target/bench/report.md and its charts. The section `languages`
# also rewrites the table of speed in core/docs/results.md.
#
# usage: tests/bench/run.sh [--quick] [SECTION...]     (all of them without a name; --help lists them)
#
# The Python rows use the interpreter FENCELOCK_BENCH_PYTHON. By default, they use .venv with the
# wheel that users get, which is built first. The Curator rows use the class path
# FENCELOCK_BENCH_CURATOR, by default the jars that Maven finds. The rows of all languages need npm,
# Maven, a JDK and hiredis.
set -euo pipefail
cd "$(dirname "$0")/../.."
arguments=("$@")

# Succeeds if the caller asked for one of these sections, or for all.
wanted() {
	local word all=yes
	for word in "${arguments[@]}"; do
		if [[ $word != -* ]]; then
			all=
			if [[ " $* " == *" $word "* ]]; then return 0; fi
		fi
	done
	[[ $all ]]
}

if [[ -z ${FENCELOCK_BENCH_PYTHON:-} ]]; then
	if wanted redis python python-handover languages zookeeper zookeeper-peers; then
		make python
	fi
	export FENCELOCK_BENCH_PYTHON=$PWD/.venv/bin/python
fi
if [[ -z ${FENCELOCK_BENCH_CURATOR:-} ]] && wanted zookeeper zookeeper-peers; then
	make fleets
	FENCELOCK_BENCH_CURATOR=$(<target/interop/classpath)
	export FENCELOCK_BENCH_CURATOR
fi
if wanted redis languages zookeeper zookeeper-languages; then
	make node java c
	mvn -B -ntp -q -f tests/bench/java package -DskipTests
	FENCELOCK_BENCH_JAVA=$PWD/tests/bench/java/target/peers.jar:$PWD/tests/bench/java/target/libraries/*
	FENCELOCK_BENCH_C=$PWD/target/bench/peers-c
	tests/bench/c/build.sh target/install "$FENCELOCK_BENCH_C"
	export FENCELOCK_BENCH_JAVA FENCELOCK_BENCH_C
fi
# With fencelock-shared, core has the features that it has in the bindings, and isn't built again.
cargo build --quiet --release ${CI:+--locked} -p fencelock-bench -p fencelock-shared
target/release/fencelock-bench --out target/bench "$@"
if wanted languages; then
	tests/scripts/publish.py speed <target/bench/peers.md
	cp target/bench/languages-spread.svg core/docs/speed.svg
fi
