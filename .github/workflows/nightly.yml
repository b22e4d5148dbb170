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
          .venv/bin/cargo-deny check advisories
      - uses: actions/upload-artifact@v4
        if: failure()
        with: { name: test-logs, path: target/test-logs }
