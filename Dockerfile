# An image with the `rowlock` command and its wheel, for x86-64 or ARM64. docs/install.md shows
# how to copy them into the image of your own project.

FROM rust:1.95-bookworm AS build
# Debian keeps only the latest version of each package, so a pinned version would soon fail.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3-pip \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    python3 -m pip wheel --no-cache-dir --no-deps --wheel-dir /wheels ./packages/python

FROM python:3.13-slim-bookworm
COPY --from=build /wheels /opt/rowlock
RUN pip install --no-cache-dir --no-index /opt/rowlock/*.whl
CMD ["rowlock", "--help"]
