# Builds and tries the packages of a release. It publishes nothing: download the artifact `packages`.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with: { persist-credentials: false }
      - run: bindings/packaging/release.py check "$GITHUB_REF_NAME"

  packages:
    uses: ./.github/workflows/packages.yml
    with:
      profile: release
