#!/usr/bin/env bash
# Measures the speeds that the pages publish. Each table goes to target/bench, and most go into results.md.
#
# usage: tests/bench/run.sh [--quick] [TABLE...]
#        tests/bench/run.sh features [--quick] [INTERFACE...] [BACKEND...] [FEATURE...]
#
# The second form is `make bench-features`, and cases.py lists its words. It only changes the page after a complete run.
#
# --quick                     runs few rounds, and changes no page
# BUILT=yes                   uses the wheel that is installed, which must be optimised, and the last builds of build.sh
# PROFILE=dev                 tries the features with unoptimised builds, and changes no page
# BEFORE=FOLDER               compares the features with an earlier build, whose unpacked wheel is in this folder.
#                             It also adds the table `mixed`, in which both builds contend
# FENCELOCK_TEST_DISK=FOLDER  holds the servers' data, instead of /var/tmp
set -euo pipefail
cd "$(dirname "$0")/../.."
out=target/bench
quick= rounds=3 features=
if [[ ${1:-} == features ]]; then features=$1 && shift; fi
if [[ ${1:-} == --quick ]]; then quick=$1 rounds=1 && shift; fi
all="hot-redis hot-mongodb hot-zookeeper processes ${BEFORE:+mixed }sale lone crowd replicas sentinel restarts languages"
only_printed="mixed lone crowd sentinel"
tables=${*:-$all}
fail() { echo "$1" >&2 && exit 1; }
[[ $features ]] || for table in $tables; do [[ " $all " == *" $table "* ]] || fail "unknown table $table; expected one of $all"; done

export PATH=$PWD/target/tools/bin:$PATH PYTHONDONTWRITEBYTECODE=1 FENCELOCK_TEST_TIER=all
disk=${FENCELOCK_TEST_DISK:-/var/tmp}
[[ $(stat -f -c %T "$disk") != tmpfs ]] || fail "$disk is in memory; set FENCELOCK_TEST_DISK to a folder on a disk"
# Servers that already run may not be durable.
unset FENCELOCK_TEST_{REDIS,MONGODB,ZOOKEEPER,POSTGRESQL}_URL FENCELOCK_TEST_DISK
ulimit -n "$(ulimit -Hn)"

build() { [[ ${BUILT:-} ]] || "$@"; }
mkdir -p $out
cc -std=c23 -D_GNU_SOURCE -O2 -Wall -Wextra -Wpedantic -Werror tests/bench/link.c -o $out/link
# A first start may print its downloads, which don't belong in a table.
tests/scripts/tools.sh python redis mongodb zookeeper postgresql

if [[ $features ]]; then
	packages=$(python3 tests/bench/cases.py "$@")
	build tests/bench/build.sh $packages
	FENCELOCK_TEST_DISK=$disk exec .venv/bin/python tests/bench/report.py $quick "$@"
fi

# The tables use the optimised builds that users get. Only the last one needs more than the wheel.
export PROFILE=release
make testkit
build make interop python
javac -proc:none -cp "$(<target/interop/classpath)" -d $out tests/bench/Callers.java
if [[ $tables == *languages* ]]; then build tests/bench/build.sh node java; fi

# Both take a section and its servers, because even an idle ensemble uses the processor.
on_loopback() { target/debug/testkit run "$2" .venv/bin/python tests/bench/tables.py "$1" $rounds; }
over_link() { FENCELOCK_TEST_DISK=$disk on_loopback "$@"; }

measure() {
	case $1 in
	hot-*) over_link "$1" "redis,${1#hot-}" ;;
	sale) over_link sale redis,postgresql ;;
	processes | mixed | lone | crowd) over_link "$1" redis,mongodb,zookeeper ;;
	replicas | sentinel) over_link "$1" redis ;;
	restarts) .venv/bin/python tests/bench/restarts.py $rounds ;;
	languages) on_loopback languages redis && on_loopback curator zookeeper ;;
	esac
}

failed=
for table in $tables; do
	SECONDS=0
	if ! measure "$table" | tee "$out/$table.md"; then
		failed+=" $table"
	elif [[ ! $quick && " $only_printed " != *" $table "* ]]; then
		tests/scripts/publish.py "$table" <"$out/$table.md"
		if [[ $table == languages ]]; then tests/scripts/draw_speed.py; fi
	fi
	echo "$table took $SECONDS s"
done
[[ ! $failed ]] || fail "these tables failed:$failed"
