# Builds the packages and the image of a tag, and attaches them to the run. It publishes nothing.
# actionlint accepts this file, but it has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # The packages need the C library of this image, or a later one.
      image: rust:1.100-bookworm
      # The packages are tried under faults, which needs an init and namespaces.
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
      - uses: mamba-org/setup-micromamba@v2
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make image
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: target/image
          if-no-files-found: error
