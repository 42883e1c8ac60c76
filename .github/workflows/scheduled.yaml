# A release needs this workflow. Only the weekly run uses all seeds of the simulations.
name: Test groups

on:
  push:
    branches: [main]
  workflow_call:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

# Of the pushes that arrive during a run, only the last is tested next. The event is part of the
# name, so that a push never displaces the weekly run.
concurrency:
  group: groups-${{ github.event_name }}-${{ github.ref }}

jobs:
  list-groups:
    runs-on: ubuntu-24.04
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          python3 - >>"$GITHUB_OUTPUT" <<'PYTHON'
          import json, os, tomllib
          with open("tests/groups.toml", "rb") as file:
              groups = list(tomllib.load(file)["groups"])
          # This one has its own workflow, because a new release of Minca can fail it.
          groups.remove("minca")
          # The gate runs these two on every push, including that of a release's tag.
          if os.environ["GITHUB_EVENT_NAME"] == "push":
              groups = [group for group in groups if group not in ("lint", "core")]
          print("groups=" + json.dumps(groups))
          PYTHON

  group:
    needs: list-groups
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.list-groups.outputs.groups) }}
    runs-on: ubuntu-24.04
    # The longest test, in `billing`, may take five hours with all its seeds.
    timeout-minutes: 350
    container:
      image: docker.io/library/rust:1.100-bookworm
      # Some tests create namespaces and overlay mounts. An overlay cannot be stored on the container's own overlay.
      options: --init --privileged --volume /tmp
    env:
      GROUP: ${{ matrix.group }}
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The groups `upgrade` and `nodes` build the previous release from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - if: github.event_name == 'schedule'
        run: echo HOLDFAST_EXHAUSTIVE_TESTS=1 >>"$GITHUB_ENV"
      - run: ./test --install "$GROUP"
      # Only the gate saves this cache, so the path and the key must match those in gate.yaml.
      - uses: actions/cache/restore@v4
        with:
          path: ~/.cache/holdfast
          key: libraries-${{ hashFiles('Cargo.toml', 'Cargo.lock', 'tests/fuzz/Cargo.lock', 'crates/host/link/generator/Cargo.lock', '.cargo/config.toml', 'crates/support/workspace-hack/Cargo.toml', '.github/workflows/gate.yaml') }}
      # The cache only saves time, so its failure does not fail the group.
      - run: .ci/cache restore || true
      - run: ./test "$GROUP"

  advisories:
    runs-on: ubuntu-24.04
    container: docker.io/library/rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./test --install advisories
      - run: /opt/holdfast-tools/cargo-deny/bin/cargo-deny --locked check advisories
