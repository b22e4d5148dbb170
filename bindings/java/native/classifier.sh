#!/usr/bin/env bash
# The folder of this machine's library inside the jar, as `NativeLoader.java` finds it.
set -euo pipefail
system=$(uname -s | tr '[:upper:]' '[:lower:]')
processor=$(uname -m)
echo "${system/darwin/macos}-${processor/arm64/aarch64}"
