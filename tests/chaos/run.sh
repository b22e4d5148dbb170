#!/usr/bin/env bash
# Runs faults at random moments against real servers, and fails on any broken promise. A run of all
# scenarios also rewrites the first table of core/docs/results.md.
#
# usage: tests/chaos/run.sh [SCENARIO [OPTION...]]     (all of them without arguments; --help lists them)
set -euo pipefail
cd "$(dirname "$0")/../.."
target/debug/testkit run all \
	cargo run --quiet ${CI:+--locked} -p fencelock-chaos -- "${@:-all}"
if (($# == 0)); then tests/scripts/publish.py faults <target/chaos/table.md; fi
