#!/usr/bin/env bash
# Injects faults at random moments, and fails on any violation of a guarantee. Without arguments, it
# runs all scenarios, and rewrites the first table of core/docs/results.md.
#
# usage: tests/chaos/run.sh [SCENARIO [OPTION...]]     (--help lists the scenarios)
set -euo pipefail
cd "$(dirname "$0")/../.."
tests/scripts/tools.sh rust redis mongodb zookeeper
chaos=(cargo run --quiet ${CI:+--locked} -p fencelock-chaos --)
if (($# > 0)); then exec "${chaos[@]}" "$@"; fi
"${chaos[@]}" all target/chaos.md
tests/scripts/publish.py faults <target/chaos.md
