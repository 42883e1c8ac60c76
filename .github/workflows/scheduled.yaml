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
          import json, tomllib
          with open("tests/groups.toml", "rb") as file:
              print("groups=" + json.dumps(list(tomllib.load(file)["groups"])))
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
      image: docker.io/library/rust:1.95.0-bookworm
      # Some tests create namespaces and overlay mounts. An overlay cannot be stored on the container's own overlay.
      options: --init --privileged --volume /tmp
    env:
      GROUP: ${{ matrix.group }}
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The group `upgrade` builds release 0.4.0 from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - if: github.event_name == 'schedule'
        run: echo HOLDFAST_EXHAUSTIVE_TESTS=1 >>"$GITHUB_ENV"
      - run: ./test --install "$GROUP"
      - run: ./test "$GROUP"

  advisories:
    runs-on: ubuntu-24.04
    container: docker.io/library/rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./test --install advisories
      - run: /opt/holdfast-tools/cargo-deny/bin/cargo-deny --locked check advisories
