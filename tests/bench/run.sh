#!/usr/bin/env bash
# Measures the speeds that the pages publish. Each table goes to target/bench, and into its page.
#
# usage: tests/bench/run.sh [--quick] [TABLE...]
#
# --quick                     runs few rounds, and changes no page
# BUILT=yes                   uses the builds that are installed, which must be optimised
# BASELINE=FOLDER             adds an unzipped earlier wheel to `hot-*` and `free`; name it after its commit
# FENCELOCK_TEST_DISK=FOLDER  holds the servers' data, instead of /var/tmp
set -euo pipefail
cd "$(dirname "$0")/../.."
out=target/bench
quick= rounds=3
if [[ ${1:-} == --quick ]]; then quick=$1 rounds=1 && shift; fi
all="hot-redis hot-mongodb hot-zookeeper sale lone free crowd replicas speed backends"
tables=${*:-$all}
fail() { echo "$1" >&2 && exit 1; }
for table in $tables; do [[ " $all " == *" $table "* ]] || fail "unknown table $table; expected one of $all"; done

export PATH=$PWD/target/tools/bin:$PATH PYTHONDONTWRITEBYTECODE=1 FENCELOCK_TEST_TIER=all
export FENCELOCK_BENCH_PYTHON=$PWD/.venv/bin/python FENCELOCK_BENCH_C=$PWD/$out/driver-c
disk=${FENCELOCK_TEST_DISK:-/var/tmp}
[[ $(stat -f -c %T "$disk") != tmpfs ]] || fail "$disk is in memory; set FENCELOCK_TEST_DISK to a folder on a disk"
# Servers that already run may not be durable.
unset FENCELOCK_TEST_{REDIS,MONGODB,ZOOKEEPER,POSTGRESQL}_URL FENCELOCK_TEST_DISK
ulimit -n "$(ulimit -Hn)"

# The tables use the optimised builds that users get. Only the last two need more than the wheel.
build() { [[ ${BUILT:-} ]] || "$@"; }
compile() { cc -std=c11 -D_GNU_SOURCE -O2 -Wall -Wextra -Wpedantic -Werror "$@"; }
mkdir -p $out
make testkit
build make interop python
compile tests/bench/link.c -o $out/link
javac -proc:none -cp "$(<target/interop/classpath)" -d $out tests/bench/Callers.java
if [[ $tables == *speed* ]]; then
	build make tools-bench node java c
	mvn -B -ntp -q -f tests/bench/java compile dependency:copy-dependencies
	read -ra flags <<<"$(PKG_CONFIG_PATH=target/install/lib/pkgconfig pkg-config --cflags --libs fencelock hiredis)"
	compile tests/bench/c/*.c "${flags[@]}" "-Wl,-rpath,$PWD/target/install/lib" -o "$FENCELOCK_BENCH_C"
fi
if [[ $tables =~ speed|backends ]]; then
	# With fencelock-shared, core has the features that it has in the bindings, and isn't built again.
	build cargo build --quiet --release ${CI:+--locked} -p fencelock-bench -p fencelock-shared
fi

# Both take a section and its servers, because even an idle ensemble uses the processor.
over_link() { FENCELOCK_TEST_DISK=$disk target/debug/testkit run "$2" .venv/bin/python tests/bench/tables.py "$1" $rounds; }
on_loopback() { target/debug/testkit run "$2" target/release/fencelock-bench measure "$1" $out $quick; }

measure() {
	case $1 in
	hot-*) over_link "$1" "redis,${1#hot-}" ;;
	sale) over_link sale redis,postgresql ;;
	lone | free | crowd) over_link "$1" redis,mongodb,zookeeper ;;
	replicas) over_link replicas redis ;;
	backends) on_loopback backends redis,mongodb,zookeeper ;;
	speed)
		printf '| fencelock | The other lock | Ratio | Median times |\n|---|---|--:|---|\n'
		on_loopback python-handover redis && on_loopback languages redis && over_link node-link redis &&
			on_loopback zookeeper-peers zookeeper && on_loopback zookeeper-languages zookeeper
		;;
	esac
}

# A first start may print its downloads, which don't belong in a table.
tests/scripts/tools.sh redis mongodb zookeeper postgresql
failed=
for table in $tables; do
	SECONDS=0
	if ! measure "$table" | tee "$out/$table.md"; then
		failed+=" $table"
	elif [[ ! $quick ]]; then
		tests/scripts/publish.py "$table" <"$out/$table.md"
		if [[ $table == speed ]]; then
			tests/scripts/publish.py languages <$out/languages.md
			tests/scripts/draw_speed.py
		fi
	fi
	echo "$table took $SECONDS s"
done
[[ ! $failed ]] || fail "these tables failed:$failed"
