#!/usr/bin/env bash
# Runs the Node tests. FENCELOCK_TEST_TIER=quick leaves out the slow files.
#
# usage: bindings/node/tests/run.sh [OPTION OF node --test]...
set -euo pipefail
shopt -s extglob

slow=
if [[ ${FENCELOCK_TEST_TIER-} == quick ]]; then
    slow='bun|busy|exit|interop|memory|migrate|nestjs|orms|package|workers'
fi
exec node --test "$@" "$(dirname "$0")"/!($slow).test.mjs
