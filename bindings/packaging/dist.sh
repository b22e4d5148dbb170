#!/usr/bin/env bash
# Packs what is published: one file for each way to install it, with a bill of materials, checksums
# and sizes. `build.sh` must have made each build.
#
# usage: bindings/packaging/dist.sh OUT BUILT...    (such as target/packages target/wasm32-wasip2/release)
#
# A command that runs on this machine prints the manual: HOST_COMMAND, or else that of the first build.
# For macOS, avoid GNU options. Its bash also treats an empty array as unset.
set -euo pipefail
cd "$(dirname "$0")/../.."

out=$1
shift
[[ $out == target/?* && $out != *..* ]] || { echo "OUT is emptied first, so it must be below target/" >&2 && exit 2; }
python=.venv/bin
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -1)
# The time in an archive is that of the last commit, so that whoever packs it gets the same bytes.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
# Packages that are only built for tests need no small files and no documentation.
EFFORT=9 jars=(source:jar javadoc:jar)
[[ $1 == */release ]] || EFFORT=1 jars=()
export SOURCE_DATE_EPOCH EFFORT

rm -rf "$out"
mkdir -p "$out"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Most licences of what is linked in ask that their text comes along. Like the bills of materials below,
# it comes from a tool that takes two minutes to build, and is not needed to test.
notices=$scratch/THIRD-PARTY.toml
if command -v cargo-bundle-licenses >/dev/null; then
    cargo bundle-licenses --features fencelock/mongodb-aws --format toml --prefer MIT --output "$notices"
fi

add_notices() { # FOLDER
    mkdir -p "$1"
    [[ ! -e $notices ]] || cp "$notices" "$1/"
}

archive() { # NAME: packs $scratch/NAME, which it puts licences into
    cp LICENSE "$scratch/$1/"
    add_notices "$scratch/$1"
    "$python/python" bindings/packaging/archive.py tar "$scratch/$1" "$out/$1.tar.gz"
}

# The name of each test hook ends in `_for_test` or `ForTest`. AWS-LC has names in `_for_testing`.
reject_test_hooks() { # FILE_OR_FOLDER...
    [[ $built == */release ]] || return 0
    if LC_ALL=C grep -raoHE '(_for_test|ForTest)(ing)?' "$@" | grep -v 'ing$' | sort -u >&2; then
        echo "these optimised files have a test hook: put it under #[cfg(debug_assertions)]" >&2
        exit 1
    fi
}

repack_wheel() { # WHEEL
    rm -rf "$scratch/wheel"
    "$python/wheel" unpack --dest "$scratch/wheel" "$1" >/dev/null
    reject_test_hooks "$scratch/wheel"
    local info
    info=$(echo "$scratch"/wheel/*/*.dist-info)
    # Who builds it, and in which folder, is nobody's business.
    sed -E -i.before 's#(path\+file://)[^"]*/(core|bindings)#\1\2#g' "$info"/sboms/*.json
    rm "$info"/sboms/*.before
    add_notices "$info/licenses"
    "$python/wheel" pack --dest-dir "$out" "$scratch"/wheel/* >/dev/null
}

stage() { # FILE FOLDER
    mkdir -p "$2"
    cp "$1" "$2/"
}

add_notices "$scratch/node"
command=${HOST_COMMAND:-$1/fencelock}
for built in "$@"; do
    # shellcheck source=bindings/packaging/platform.sh
    source bindings/packaging/platform.sh "$built"
    echo "== $platform"
    for file in "$built"/*fencelock*; do
        [[ $file == *.d || $file == *.rlib || $file == *.pdb ]] || reject_test_hooks "$file"
    done
    if [[ $platform == wasm ]]; then
        bindings/wasm/pack.sh "$built/$(library wasm)" "$out" "$notices"
        continue
    fi
    for wheel in "$built"/wheels/*.whl; do repack_wheel "$wheel"; done
    cp "$built/$(library node)" "$scratch/node/fencelock.$node_platform.node"
    stage "$built/$(library java)" "$scratch/java/dev/fencelock/native/$platform"
    if [[ $jna_platform && -e $built/$(library uniffi) ]]; then
        stage "$built/$(library uniffi)" "$scratch/kotlin/$jna_platform"
    fi
    bindings/c/install.sh "$built" "$scratch/fencelock-c-$version-$platform"
    archive "fencelock-c-$version-$platform"
    bindings/cli/install.sh "$built" "$scratch/fencelock-cli-$version-$platform" "$command"
    archive "fencelock-cli-$version-$platform"
done

echo "== all platforms"
# For platforms without a wheel: pip builds it there, with Rust.
"$python/maturin" sdist --manifest-path bindings/python/Cargo.toml --out "$out"

# `private` keeps `npm publish` from publishing the binding's own folder, which has one platform.
cp -R bindings/node/{LICENSE,README.md,package.json,index.*,lib} "$scratch/node/"
(cd "$scratch/node" && npm pkg delete private scripts napi devDependencies allowScripts //)
npm pack --silent --pack-destination "$out" "$scratch/node"

# The libraries of all platforms are built already, and archive.py adds them to the jar.
# After `package`, javadoc would take the jar's automatic name for a module that can't read java.sql.
mvn -B -ntp -q -f bindings/java compile ${jars[@]+"${jars[@]}"} package -DskipTests -Dmaven.test.skip -Dcargo.skip
cp bindings/java/{fencelock,spring-boot-starter}/target/*-"$version"*.jar "$out/"
cp bindings/java/pom.xml "$out/fencelock-parent-$version.pom"
cp bindings/java/fencelock/pom.xml "$out/fencelock-$version.pom"
cp bindings/java/spring-boot-starter/pom.xml "$out/fencelock-spring-boot-starter-$version.pom"
add_notices "$scratch/java/META-INF"
jar=fencelock-$version.jar
"$python/python" bindings/packaging/archive.py jar "$scratch/java" "$out/$jar" "bindings/java/fencelock/target/$jar"

# `make uniffi` has compiled the classes. They are the same for every build of the library.
if [[ -d $scratch/kotlin ]]; then
    mvn -B -ntp -q -f bindings/java/kotlin resources:resources jar:jar ${jars[0]+"${jars[0]}"}
    cp bindings/java/kotlin/target/fencelock-kotlin-"$version"*.jar "$out/"
    add_notices "$scratch/kotlin/META-INF"
    jar=fencelock-kotlin-$version.jar
    "$python/python" bindings/packaging/archive.py jar "$scratch/kotlin" "$out/$jar" "bindings/java/kotlin/target/$jar"
    cp bindings/java/kotlin/pom.xml "$out/${jar%.jar}.pom"
    # Maven Central requires this jar, and accepts a README in it. IDEs read Kotlin's comments from the sources.
    stage bindings/java/README.md "$scratch/javadoc"
    "$python/python" bindings/packaging/archive.py jar "$scratch/javadoc" "$out/${jar%.jar}-javadoc.jar"
fi
"$python/python" bindings/packaging/release.py bundle "$out"

crates=(fencelock fencelock-shared fencelock-metrics fencelock-cli)
cargo package --locked --allow-dirty --no-verify "${crates[@]/#/--package=}"
for crate in "${crates[@]}"; do
    cp "${CARGO_TARGET_DIR:-target}/package/$crate-$version.crate" "$out/"
done

# maturin puts one into the wheel.
if command -v cargo-cyclonedx >/dev/null; then
    echo "== bills of materials"
    # It writes one beside the manifest of each member.
    cargo cyclonedx --quiet --format json --spec-version 1.5 --no-build-deps --all-features --override-filename sbom --target all
    for member in core bindings/{node,java/native,c,cli,uniffi,wasm}; do
        name=fencelock-$(basename "${member%/native}")
        sed "s|$PWD/||g" "$member/sbom.json" >"$out/${name/-core/}-$version.cdx.json"
    done
    find core bindings examples tests -name sbom.json -not -path '*/node_modules/*' -delete
fi

command -v sha256sum >/dev/null || sha256sum() { shasum -a 256 "$@"; }
(cd "$out" && sha256sum -- fencelock* >SHA256SUMS)
echo
(cd "$out" && for file in fencelock*; do
    printf '%-84s %8d KiB\n' "$file" "$(($(wc -c <"$file") / 1024))"
done)
