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

  # The test kit needs Linux. So macOS and Windows run the demo here, and try their packages below.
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
