# The tests that are too long for every change.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        task:
          - nightly
          # The skipped tests need version 1 of control groups, and GitHub's runners have version 2.
          - >-
            interop --skip pods::compose --skip pods::events --skip pods::features
            --skip pods::kubeadm --skip pods::repairs
          # `nightly` runs the tests that start from the last release.
          - "packages packages::"
          - power --cuts 1000
          - soak sim --minutes 60
          - soak fuzz --minutes 30
          - soak cluster --minutes 30
          - soak kill
          - soak lifetime --minutes 60
          - advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: cargo xtask setup ${{ !startsWith(matrix.task, 'interop') && 'ip' || '' }}
      - run: cargo xtask ${{ matrix.task }}
