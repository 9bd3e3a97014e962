name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    # scripts/test installs Debian packages, and one fixture needs this release's PostgreSQL 15.
    container:
      image: rust:1-bookworm
      options: --init --shm-size 1g --cap-add SYS_PTRACE
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      # With micromamba, scripts/test installs prebuilt servers and tools from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - run: scripts/test
