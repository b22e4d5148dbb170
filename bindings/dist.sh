#!/usr/bin/env bash
# Packs what is published: one file for each way to install it, with a bill of materials, checksums
# and sizes. Everything must be built already.
#
# usage: bindings/dist.sh BUILT OUT    (such as target/debug target/packages-debug)
#
# For macOS, avoid GNU options. Its bash also treats an empty array as unset.
set -euo pipefail
cd "$(dirname "$0")/.."

built=$1
out=$2
# Cargo keeps the builds of the profile `dev` in the folder `debug`.
profile=${built##*/}
profile=${profile/debug/dev}
python=.venv/bin
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -1)
platform=$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m)
# The time in an archive is that of the last commit, so that whoever packs it gets the same bytes.
when=$(git log -1 --format=%ct 2>/dev/null || date +%s)

# Packages that are only built for tests need no small files, no old systems and no documentation.
effort=9
wheel=(--zig --compatibility manylinux_2_17)
jars=(source:jar javadoc:jar)
[[ $profile == release ]] || effort=1 wheel=() jars=()
[[ $platform == linux-* ]] || wheel=()

rm -rf "$out"
mkdir -p "$out"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Most licences of what is linked in ask that their text comes along. Like the bills of materials below,
# it comes from a tool that takes two minutes to build, and is not needed to test.
notices=META-INF/THIRD-PARTY.toml
mkdir "$scratch/META-INF"
if command -v cargo-bundle-licenses >/dev/null; then
    cargo bundle-licenses --format toml --prefer MIT --output "$scratch/$notices"
fi
noticed() { [[ -e $scratch/$notices ]]; }

archive() { # NAME: packs $scratch/NAME, which it puts licences into
    cp LICENSE "$scratch/$1/"
    noticed && cp "$scratch/$notices" "$scratch/$1/"
    "$python/python" - "$scratch" "$1" "$when" <<'PYTHON' | gzip -n "-$effort" >"$out/$1.tar.gz"
import sys, tarfile
folder, name, when = sys.argv[1:]
def reproducible(entry):
    entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", int(when)
    return entry
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
    archive.add(f"{folder}/{name}", name, filter=reproducible)
PYTHON
}

echo "== Python"
"$python/maturin" build --manifest-path bindings/python/Cargo.toml --profile "$profile" --locked \
    --interpreter "$python/python" ${wheel[@]+"${wheel[@]}"} --out "$out"
"$python/wheel" unpack --dest "$scratch/wheel" "$out"/fencelock-*.whl
# Who builds it, and in which folder, is nobody's business.
sed -i.before "s|$PWD/||g" "$scratch"/wheel/*/*.dist-info/sboms/*.json
rm "$scratch"/wheel/*/*.dist-info/sboms/*.before
noticed && cp "$scratch/$notices" "$scratch"/wheel/*/*.dist-info/licenses/
rm "$out"/fencelock-*.whl
SOURCE_DATE_EPOCH=$when "$python/wheel" pack --dest-dir "$out" "$scratch"/wheel/*
# For platforms without a wheel: pip builds it there, with Rust.
"$python/maturin" sdist --manifest-path bindings/python/Cargo.toml --out "$out"

echo "== Node"
node bindings/node/packages.mjs pack "$out" "$scratch/$notices"

echo "== Java"
mvn -B -ntp -q -f bindings/java package ${jars[@]+"${jars[@]}"} -DskipTests
cp bindings/java/{fencelock,spring-boot-starter}/target/*-"$version"*.jar "$out/"
# The pom inside each jar names this parent.
cp bindings/java/pom.xml "$out/fencelock-parent-$version.pom"

echo "== Kotlin"
# `make uniffi` has compiled the classes. They are the same for every build of the library.
for library in bindings/java/kotlin/target/native/*/*; do
    cp "$built/${library##*/}" "$library"
done
mvn -B -ntp -q -f bindings/java/kotlin resources:resources jar:jar ${jars[0]+"${jars[0]}"}
cp bindings/java/kotlin/target/fencelock-kotlin-"$version"*.jar "$out/"
if noticed; then
    date=$("$python/python" -c "import time; print(time.strftime('%FT%TZ', time.gmtime($when)))")
    for jar in "$out/fencelock-$version.jar" "$out/fencelock-kotlin-$version.jar"; do
        jar --update --file "$jar" --date "$date" -C "$scratch" "$notices"
    done
fi

echo "== C"
bindings/c/install.sh "$built" "$scratch/fencelock-c-$version-$platform"
archive "fencelock-c-$version-$platform"

echo "== the command"
bindings/cli/install.sh "$built" "$scratch/fencelock-cli-$version-$platform"
archive "fencelock-cli-$version-$platform"

echo "== Rust"
cargo package --locked --allow-dirty --no-verify -p fencelock -p fencelock-shared -p fencelock-cli
for crate in fencelock fencelock-shared fencelock-cli; do
    cp "target/package/$crate-$version.crate" "$out/"
done

# maturin puts one into the wheel.
if command -v cargo-cyclonedx >/dev/null; then
    echo "== bills of materials"
    # It writes one beside the manifest of each member.
    cargo cyclonedx --quiet --format json --spec-version 1.5 --no-build-deps --override-filename sbom
    for member in core bindings/{node,java/native,c,cli,uniffi}; do
        name=fencelock-$(basename "${member%/native}")
        sed "s|$PWD/||g" "$member/sbom.json" >"$out/${name/-core/}-$version.cdx.json"
    done
    find core bindings examples tests -name sbom.json -not -path '*/node_modules/*' -delete
fi

command -v sha256sum >/dev/null || sha256sum() { shasum -a 256 "$@"; }
(cd "$out" && sha256sum -- * >SHA256SUMS)
echo
(cd "$out" && for file in *; do
    printf '%-64s %8d KiB\n' "$file" "$(($(wc -c <"$file") / 1024))"
done)
