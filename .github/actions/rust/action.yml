name: rust
description: Installs the Rust of all workflows, and caches the compiled dependencies.

inputs:
  key:
    description: Separates the caches of one job.
    default: ""

runs:
  using: composite
  steps:
    # A newer clippy has new warnings, which fail `make lint`. This overrides rust-toolchain.toml.
    - run: echo RUSTUP_TOOLCHAIN=1.100.1 >>"$GITHUB_ENV"
      shell: bash
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --no-self-update --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: Swatinem/rust-cache@d1527c8f67ef9af357290475d4af4b0fab8f12e0 # v2.9.3
      with:
        key: ${{ inputs.key }}
        cache-on-failure: true
        # Pull requests read the caches of main. Their own would push those out of GitHub's 10 GB.
        save-if: ${{ github.ref == 'refs/heads/main' }}
