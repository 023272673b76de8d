# Builds the command and the Python wheel for each platform. A version tag also creates a draft
# release with these files. Nothing is uploaded to a package registry.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.target }}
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
          python-version: "3.13"

      # On Linux this builds in a manylinux container, so the result needs only glibc 2.28.
      - name: Build the wheel
        uses: PyO3/maturin-action@v1
        with:
          working-directory: python
          target: ${{ matrix.target }}
          manylinux: "2_28"
          rust-toolchain: "1.95"
          args: --locked --profile lto --out ../wheels

      - name: Test the wheel
        run: |
          python -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install --no-index wheels/*.whl
          "$RUNNER_TEMP/venv/bin/rowlock" check examples/double-claim.toml --confirm

      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: test "$("$RUNNER_TEMP/venv/bin/rowlock" --version)" = "rowlock ${GITHUB_REF_NAME#v}"

      # The archive contains the executable that was just tested.
      - name: Create the archive
        env:
          NAME: rowlock-${{ matrix.target }}
        run: |
          mkdir dist "$RUNNER_TEMP/$NAME"
          cp "$RUNNER_TEMP/venv/bin/rowlock" README.md LICENSE-* "$RUNNER_TEMP/$NAME"
          tar -czf "dist/$NAME.tar.gz" -C "$RUNNER_TEMP" "$NAME"
          cp wheels/*.whl dist

      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.target }}
          path: dist
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- *.tar.gz *.whl >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes \
            ./*.tar.gz ./*.whl SHA256SUMS
