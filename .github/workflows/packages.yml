# Builds for each platform, packs all builds at once, and tries the packages on each platform.
# If a build fails, the run is red, but the other platforms still get their packages.
name: packages

on:
  workflow_call:
    inputs:
      profile:
        description: The cargo profile, dev or release.
        type: string
        required: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  PROFILE: ${{ inputs.profile }}

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04, target: aarch64-unknown-linux-gnu }
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04, target: aarch64-unknown-linux-musl }
          - { runner: ubuntu-24.04, target: wasm32-wasip2 }
          - { runner: macos-15, target: x86_64-apple-darwin }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
        with:
          key: ${{ matrix.target }}-${{ inputs.profile }}
      # The cache only keeps a target's folder with this file. Cargo doesn't add it to a folder of build.sh.
      - run: mkdir -p "target/$TARGET" && touch "target/$TARGET/CACHEDIR.TAG"
      - uses: actions/setup-python@v7
        with: { python-version: "3.15" }
      - run: grep -hoE '(maturin|ziglang|cargo-zigbuild)==[0-9.]+' tests/requirements.txt Makefile | xargs pip install
      - run: bindings/packaging/build.sh "$TARGET" "$PROFILE"
      # An artifact would lose the permissions of its files.
      - run: tar -cf "$TARGET.tar" "target/$TARGET/${PROFILE/dev/debug}"/{*fencelock*,wh[e]els}
        shell: bash -O nullglob -euo pipefail {0}
      - uses: actions/upload-artifact@v7
        with:
          name: build-${{ matrix.target }}
          path: ${{ matrix.target }}.tar
          retention-days: 1

  pack:
    needs: build
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25, cache: maven }
      - uses: actions/download-artifact@v8
        with: { pattern: build-*, path: target/builds, merge-multiple: true }
      - run: |
          targets=
          for build in target/builds/*.tar; do
            tar -xf "$build"
            # A runner's disk has little room for a second copy of all builds.
            rm "$build"
            targets+=" $(basename "$build" .tar)"
          done
          # The build for this machine may be the one that failed.
          cargo build --locked -p fencelock-cli
          HOST_COMMAND=target/debug/fencelock make dist BUILT=yes PROFILE="$PROFILE" TARGETS="$targets"
      - uses: actions/upload-artifact@v7
        with: { name: packages, path: target/packages }

  try:
    needs: pack
    if: ${{ !cancelled() && needs.pack.result == 'success' }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, platform: linux-x86_64 }
          - { runner: ubuntu-24.04-arm, platform: linux-aarch64 }
          - { runner: macos-15-intel, platform: macos-x86_64 }
          - { runner: macos-15, platform: macos-aarch64 }
          - { runner: windows-2025, platform: windows-x86_64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v8
        with: { name: packages, path: target/packages }
      - uses: actions/setup-python@v7
        with: { python-version: "3.15" }
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25 }
      - run: pip install 'cmake>=4.4'
      # The systems' own compilers may be too old for C23.
      - if: runner.os == 'Linux'
        run: echo CC=gcc-14 >>"$GITHUB_ENV"
      - run: tests/platforms/try.sh target/packages "$PLATFORM"
      # No package source has a free-threaded Python 3.15, so only these steps load the wheel without a GIL.
      - uses: actions/setup-python@v7
        with: { python-version: 3.15t }
      - run: |
          python -m pip install --no-index --find-links target/packages fencelock
          python -m pip install pytest pytest-timeout redis
          python tests/platforms/programs/program.py contend memory: try | grep '"count": 200.*"gil": false'
          python -m pytest bindings/python/tests/test_conformance.py
        env: { PYTHONPATH: bindings/python/tests }
      # No package source has a current Node for musl, so only this step runs its conformance cases.
      - name: Try them on Alpine
        if: runner.os == 'Linux'
        run: >-
          docker run --rm -v "$PWD:/work" -w /work python:3.15-alpine sh -ec "
          apk add bash gcc make musl-dev nodejs-current npm openjdk25; pip install 'cmake>=4.4';
          tests/platforms/try.sh target/packages ${PLATFORM/-/-musl-};
          cd bindings/node; npm ci; tar -xzf ../../target/packages/fencelock-[0-9]*.tgz; cp package/*.node .;
          node --test tests/conformance.test.mjs"
