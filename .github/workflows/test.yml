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
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 17, cache: maven }
      - run: sudo apt-get update && sudo apt-get install -y libjansson-dev
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with: { name: test-logs, path: target/test-logs }

  # `make test` needs Linux, so this job uses Python's own commands. They skip the tests of other servers.
  python-on-macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      # For this version, all libraries of the tests have wheels.
      - uses: actions/setup-python@v6
        with: { python-version: "3.13" }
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

  # macOS and Windows also run the demo here, and try their packages below.
  demo:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - run: cargo run --locked -p fencelock-examples --bin flash_sale

  packages:
    uses: ./.github/workflows/packages.yml
    with:
      profile: dev
