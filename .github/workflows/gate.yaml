name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

# A newer commit cancels the run for a pull request. The name is spelled out because
# `github.workflow` is the caller's name during a release.
concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian's packages.
    container:
      image: docker.io/library/rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: ~/.cache/holdfast
          key: libraries-${{ hashFiles('Cargo.toml', 'Cargo.lock', 'tests/fuzz/Cargo.lock', 'crates/host/link/generator/Cargo.lock', '.cargo/config.toml', 'crates/support/workspace-hack/Cargo.toml', '.github/workflows/gate.yaml') }}
      - run: .ci/run

  # The README's two commands.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: cargo holdfast serve
        timeout-minutes: 40
        run: |
          cargo holdfast serve &
          host=$!
          until target/debug/holdfast health 2> /dev/null; do
            # This fails the step if the build or the host has failed.
            kill -0 "$host"
            sleep 5
          done
          kill "$host"
          wait "$host"
      - run: ./test
