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
    - run: echo RUSTUP_TOOLCHAIN=1.95.0 >>"$GITHUB_ENV"
      shell: bash
    - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --no-self-update --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      with:
        key: ${{ inputs.key }}
        cache-on-failure: true
        # Pull requests read the caches of main. Their own would push those out of GitHub's 10 GB.
        save-if: ${{ github.ref == 'refs/heads/main' }}
