# These workflows have never run. `make test-platforms` only checks them with actionlint.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25, cache: maven }
      # The default compiler of this runner is too old for C23.
      - run: sudo apt-get update && sudo apt-get install -y libjansson-dev && sudo ln -s /usr/bin/gcc-14 /usr/local/bin/cc
      - run: .ci/run
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: test-logs, path: target/test-logs }

  # `make test` needs Linux, so this job uses Python's own commands. They skip the tests of other servers.
  python-on-macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v7
        with: { python-version: "3.15" }
      - run: brew install redis
      - run: |
          python3 -m venv .venv
          .venv/bin/pip install -c tests/constraints.txt './bindings/python[test]' --config-settings=build-args='--profile=dev --locked'
          cargo build --locked -p fencelock-shared -p fencelock-testkit --bin testkit
      - name: The quick tier
        run: ../../target/debug/testkit run redis ../../.venv/bin/pytest
        working-directory: bindings/python
      - name: Forks, which are in the slow tier
        if: ${{ !cancelled() }}
        run: ../../target/debug/testkit run redis ../../.venv/bin/pytest -m slow tests/test_{fork,app_servers}.py
        working-directory: bindings/python

  # No package source has a current Python or Java for Wine, and Node 26 doesn't start on Debian's Wine.
  # These commands skip the cases that need a server.
  conformance-on-windows:
    runs-on: windows-2025
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v7
        with: { python-version: "3.15" }
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25, cache: maven }
      - run: pip install -c tests/constraints.txt './bindings/python[test]' --config-settings=build-args='--profile=dev --locked'
      - run: pytest tests/test_conformance.py
        working-directory: bindings/python
      - if: ${{ !cancelled() }}
        run: mvn -B -itr -f bindings/java -pl fencelock test -Dcargo.profile=dev -Dtest=ConformanceTest
      - uses: actions/setup-node@v7
        if: ${{ !cancelled() }}
        with: { node-version: 26 }
      - if: ${{ !cancelled() }}
        run: npm ci && npm run build && node --test tests/conformance.test.mjs
        working-directory: bindings/node

  # macOS and Windows also run the demo here, and try their packages below.
  demo:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - run: cargo run --locked -p fencelock-examples --bin flash_sale

  packages:
    uses: ./.github/workflows/packages.yml
    with:
      profile: dev
