# An image with the `rowlock` command and its wheel, for x86-64 or ARM64. docs/install.md shows
# how to copy them into the image of your own project.

FROM rust:1.100-bookworm AS rust

# Debian's Python is older than the package requires. This image also has a C compiler.
FROM python:3.15-bookworm AS build
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:$PATH
COPY --from=rust /usr/local/rustup /usr/local/rustup
COPY --from=rust /usr/local/cargo /usr/local/cargo
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    python3 -m pip wheel --no-cache-dir --no-deps --wheel-dir /wheels ./packages/python

FROM python:3.15-slim-bookworm
COPY --from=build /wheels /opt/rowlock
RUN pip install --no-cache-dir --no-index /opt/rowlock/*.whl
CMD ["rowlock", "--help"]
