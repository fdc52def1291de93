# Calls the parts of .ci/run side by side. The samples for `compat` are not in this repository.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: node:20-bookworm  # Debian 12 with git, a compiler and Node.js
      # Tests make network namespaces, mount file systems, and keep their files in memory.
      options: --privileged --init --shm-size 10g
    strategy:
      fail-fast: false
      matrix:
        part: [quick, node, peers, sim]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # tests run earlier releases
          persist-credentials: false
      - name: Let root read the runner's clone
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Keep the simulator's machine code
        if: matrix.part == 'sim'
        uses: actions/cache@v4
        with:
          path: ~/.cache/meshpacs/compiled
          key: compiled-${{ hashFiles('sim/**/*.py', 'scripts/constraints.txt') }}
          restore-keys: compiled-
      - run: .ci/run ${{ matrix.part }}

  newest-python:
    name: Python 3.14  # the pinned numpy, which the tests need, has no wheels for 3.15
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 10g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Let root read the runner's clone
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/check
        env:
          PYTHON: python3.14
