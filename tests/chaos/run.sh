#!/usr/bin/env bash
# Injects faults at random moments, and fails on any violation of a guarantee. Without arguments, it
# runs all scenarios, and rewrites the first two tables of core/docs/results.md.
#
# usage: tests/chaos/run.sh [SCENARIO [OPTION...]]     (--help lists the scenarios)
#        tests/chaos/run.sh failovers                  (rewrites only the second table)
set -euo pipefail
cd "$(dirname "$0")/../.."
tests/scripts/tools.sh rust redis mongodb zookeeper
chaos=(cargo run --quiet ${CI:+--locked} -p fencelock-chaos --)
failovers() {
	: >target/failovers.md
	FENCELOCK_CHAOS_TABLE=target/failovers.md "${chaos[@]}" redis failover-loses-grant
	tests/scripts/publish.py failovers <target/failovers.md
}
if [[ $* == failovers ]]; then
	failovers
	exit
fi
if (($# > 0)); then exec "${chaos[@]}" "$@"; fi
"${chaos[@]}" all target/chaos.md
tests/scripts/publish.py faults <target/chaos.md
failovers
