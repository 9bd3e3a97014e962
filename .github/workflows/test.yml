name: test

on:
  push:
    branches: [main]
  pull_request:
  # These two run scripts/campaign instead.
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      commands: ${{ steps.plan.outputs.commands }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: plan
        run: |
          case "$GITHUB_EVENT_NAME" in
            push | pull_request) commands="scripts/test all" ;;
            *) commands="$(scripts/campaign --list | sed 's|^|scripts/campaign |')" ;;
          esac
          echo "commands=$(jq --compact-output --raw-input --null-input '[inputs]' <<<"$commands")" >>"$GITHUB_OUTPUT"

  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.event_name == 'push' }}
      - run: scripts/test

  test:
    needs: plan
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    runs-on: ubuntu-24.04
    # scripts/test installs Debian packages, and one fixture needs this release's PostgreSQL 15.
    container:
      image: rust:1-bookworm
      options: --init --shm-size 1g --cap-add SYS_PTRACE
    # The longest campaign, processes, can take more than three hours on two cores.
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # scripts/check-programs and the upgrade campaign take earlier releases from the history.
          fetch-depth: 0
      - name: Install Rust
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      # With micromamba, scripts/test installs prebuilt servers and tools from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # Only a push to main saves the dependencies' builds. The campaigns and pull requests reuse them.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: test
          save-if: ${{ github.event_name == 'push' }}
          cache-directories: /root/.m2/repository
      - run: |
          git config --global --add safe.directory "$PWD"
          ${{ matrix.command }}
      - name: Keep installed servers and tools out of the cache
        run: find target -mindepth 1 -maxdepth 1 -type d ! -name debug -exec rm -rf {} +
