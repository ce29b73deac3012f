# Tests and packaging, side by side. Each job calls one make target, so that it can be repeated in a checkout.
# actionlint accepts this file, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: tests, target: test}
          - {name: packages, target: dist}
    container:
      # The scripts install Debian's packages.
      image: rust:1.100-bookworm
      # Tests kill processes, which an init must reap, and create namespaces to cut networks and fill disks.
      options: --init --privileged
    env:
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # The scripts take the versions of Python that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: ~/.cache/weir
          key: ${{ matrix.name }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: ${{ matrix.name }}-
      - run: make ${{ matrix.target }}
