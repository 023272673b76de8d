# Builds, packs and tests the packages for each platform. A version tag also publishes them.
# CONTRIBUTING.md lists the secrets, and shows how to run the steps locally.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: test "$GITHUB_REF_NAME" = "v$(packages/release/version)"
      - run: rustup default 1.100
      - name: Build each crate from its package
        run: .ci/deep packages

  build:
    name: build ${{ matrix.target }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
          - { target: aarch64-apple-darwin, runner: macos-15 }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # On Linux this builds in a manylinux container, so the result needs only glibc 2.28.
      - name: Build the wheel
        uses: PyO3/maturin-action@v1
        with:
          working-directory: packages/python
          target: ${{ matrix.target }}
          manylinux: "2_28"
          rust-toolchain: "1.100"
          args: --locked --profile lto --out ../../wheels
      - uses: actions/upload-artifact@v5
        with:
          name: wheel-${{ matrix.target }}
          path: wheels
          if-no-files-found: error

  pack:
    needs: build
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: wheel-*
          merge-multiple: true
          path: dist
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: packages/release/pack dist
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          path: dist

  test:
    needs: pack
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/download-artifact@v5
        with:
          name: packages
          path: dist
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: packages/release/test dist

  # The action scans the fixed version of an example, which must have no finding.
  action:
    needs: pack
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/download-artifact@v5
        with:
          name: packages
          path: dist
      - run: pip install -r examples/requirements.txt
      - uses: ./
        env:
          FIXED: "1"
        with:
          package: dist/*manylinux*_x86_64.whl
          working-directory: examples/scan
          command: pytest fastapi --rowlock-scan

  # Each destination has its own job, which can be run again if it fails.
  pypi:
    if: github.ref_type == 'tag'
    needs: [check, test]
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: wheel-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          password: ${{ secrets.PYPI_TOKEN }}
          skip-existing: true
          attestations: false

  npm:
    if: github.ref_type == 'tag'
    needs: [check, test]
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: packages
          path: dist
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: packages/release/publish npm dist
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}

  crates:
    if: github.ref_type == 'tag'
    needs: [check, test]
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: packages/release/publish crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  github:
    if: github.ref_type == 'tag'
    needs: [check, test]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: packages
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --prerelease="$PRERELEASE" \
            ./*.tar.gz ./*.whl install.sh SHA256SUMS
