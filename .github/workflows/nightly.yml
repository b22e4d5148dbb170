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
    # As root on Debian 12, make installs every server. The servers keep their data in /dev/shm.
    container:
      image: rust:bookworm
      options: --init --shm-size=4g
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/rust
      # GitHub changes HOME, but Maven keeps using /root.
      - run: |
          export HOME=/root
          git config --global --add safe.directory "$PWD"
          make test-all
          make test-mongodb-aws node
      - uses: actions/upload-artifact@v4
        if: failure()
        with: { name: test-logs, path: target/test-logs }

  # Separate jobs, so that neither a failed test nor one advisory hides another.
  advisories-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/rust
      - run: |
          python3 -m venv .venv
          .venv/bin/pip install "$(grep cargo-deny== tests/requirements.txt)"
          .venv/bin/cargo-deny check advisories

  advisories-npm:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      # The package needs nothing at run time, so this checks its optional peer and its tools.
      - run: npm audit --package-lock-only
        working-directory: bindings/node

  advisories-maven:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 17 }
      # The starter is left out: it compiles against the oldest Spring Boot that it supports, whose
      # advisories would fail every run, but it runs with the versions of the user's application.
      - run: >-
          mvn --batch-mode -Pkotlin -pl fencelock,kotlin -am
          org.cyclonedx:cyclonedx-maven-plugin:2.9.1:makeAggregateBom
        working-directory: bindings/java
      - uses: google/osv-scanner-action/osv-scanner-action@v2.3.8
        with:
          scan-args: --lockfile=bindings/java/target/bom.json
