# Runs the group `minca` with Minca's latest published packages, to notice a release that breaks Holdfast.
name: Latest Minca

on:
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  minca:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: docker.io/library/rust:1.100-bookworm
      # The group creates a network namespace.
      options: --init --privileged --volume /tmp
    env:
      CARGO_INCREMENTAL: "0"
      MINCA_DIR: /tmp/minca
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: ./test --install minca
      # Without install scripts, nothing of Minca runs outside the namespace.
      - name: Install Minca
        run: |
          export PATH="/opt/holdfast-tools/node/bin:$PATH"
          npm install --prefix "$MINCA_DIR" --ignore-scripts --no-audit --no-fund \
            @minca/core@latest @minca/storage@latest @minca/cli@latest
          npm ls --prefix "$MINCA_DIR"
      # Only the gate saves this cache, so the path and the key must match those in gate.yaml.
      - uses: actions/cache/restore@v4
        with:
          path: ~/.cache/holdfast
          key: libraries-${{ hashFiles('Cargo.toml', 'Cargo.lock', 'tests/fuzz/Cargo.lock', 'crates/host/link/generator/Cargo.lock', '.cargo/config.toml', 'crates/support/workspace-hack/Cargo.toml', '.github/workflows/gate.yaml') }}
      # The cache only saves time, so its failure does not fail the group.
      - run: .ci/cache restore || true
      - run: ./test minca
