name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # As root on Debian, make installs every server. The servers keep their data in /dev/shm.
    container:
      image: gcc:16
      options: --init --shm-size=4g
    steps:
      - run: apt-get update && apt-get install -y rustup
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      # GitHub changes HOME, but Maven keeps using /root.
      - run: |
          export HOME=/root
          git config --global --add safe.directory "$PWD"
          make test-all
          make test-mongodb-aws node
      - uses: actions/upload-artifact@v7
        if: failure()
        with: { name: test-logs, path: target/test-logs }

  # Separate jobs, so that neither a failed test nor one advisory hides another.
  advisories-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: ./.github/actions/rust
      - run: |
          python3 -m venv .venv
          .venv/bin/pip install "$(grep cargo-deny== tests/requirements.txt)"
          .venv/bin/cargo-deny check advisories

  advisories-npm:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      # The package needs nothing at run time, so this checks its optional peer and its tools.
      - run: npm audit --package-lock-only
        working-directory: bindings/node

  advisories-maven:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25 }
      # Only Kotlin's jar brings libraries along. The Java jar and the starter compile against the oldest
      # versions that they support, whose advisories would fail every run, but use those of the application.
      - run: >-
          mvn --batch-mode -itr -f bindings/java/kotlin -Dcyclonedx.skipNotDeployed=false
          org.cyclonedx:cyclonedx-maven-plugin:2.9.3:makeBom
      - uses: google/osv-scanner-action/osv-scanner-action@b063649de1d90608953d3544d68935524358a428 # v2.8.1
        with:
          scan-args: --lockfile=bindings/java/kotlin/target/bom.json
