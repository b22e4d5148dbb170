#!/usr/bin/env bash
# Packs the npm package: the JavaScript of the Node binding, with the files of this folder on top.
#
# usage: bindings/wasm/pack.sh MODULE OUT [NOTICES]
#
# NOTICES is a file with the licences of the linked libraries.
set -euo pipefail

here=$(dirname "$0") module=$1 out=$2 notices=${3-}
package=$(mktemp -d)
trap 'rm -rf "$package"' EXIT

cp -R "$here/../../LICENSE" "$here/../node/lib" "$package/"
rm "$package"/lib/opentelemetry.*
cp -R "$here"/{README.md,package.json,*.mjs,*.mts,lib} "$package/"
cp "$module" "$package/fencelock.wasm"
[[ ! -e $notices ]] || cp "$notices" "$package/"
(cd "$package" && npm pkg delete private)
mkdir -p "$out"
npm pack --silent --pack-destination "$out" "$package"
