# The long checks, once a week, with one job for `./test --all` and one for each group of .ci/deep.
name: Deep checks

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deep:
    name: ${{ matrix.command }}
    runs-on: ubuntu-latest
    # ./provision needs root and Debian's package archive, and some tests need user namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        command:
          - ./test --all
          - .ci/deep lints
          - .ci/deep simulators
          - .ci/deep search
          - .ci/deep programs
          - .ci/deep scan
          - .ci/deep release
    steps:
      - uses: actions/checkout@v5
      - run: rustup component add clippy rustfmt
      - run: apt-get update
      # The builds of actions/setup-python need a newer C library than this container has.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python
        run: |
          micromamba create --yes --quiet --prefix /opt/python --channel conda-forge python=3.15 pip
          echo /opt/python/bin >>"$GITHUB_PATH"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.command }}
      - run: ${{ matrix.command }}
        env:
          ROWLOCK_REQUIRE_LIVE: "1"
