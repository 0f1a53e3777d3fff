name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, test-matrix]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # the upgrade and differential rows install earlier releases from the history
      - uses: ./.github/actions/setup
      - name: Install Wine for the Windows row
        if: matrix.target == 'test-matrix'
        run: sudo apt-get install --yes --no-install-recommends wine wine64
      - run: make ${{ matrix.target }}

  # Not part of test-matrix: a failure here warns of a future release, and says nothing about the supported ones.
  prerelease:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make test-matrix ROWS=prerelease

  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      # Without CI=true, tests skip the servers that are not installed. PostgreSQL and Valkey come from wheels.
      - run: env -u CI make --keep-going test test-system
