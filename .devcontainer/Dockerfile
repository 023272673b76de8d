# The development container. Debian's own versions of these languages are older than Rowlock requires.

FROM rust:1.100-bookworm AS rust
FROM node:26-bookworm AS node
FROM golang:1.27-bookworm AS go
FROM eclipse-temurin:25-jdk AS java

FROM python:3.15-bookworm
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo JAVA_HOME=/opt/java/openjdk \
    PATH=/usr/local/cargo/bin:/opt/node/bin:/usr/local/go/bin:/opt/java/openjdk/bin:$PATH
COPY --from=rust /usr/local/rustup /usr/local/rustup
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=node /usr/local /opt/node
COPY --from=go /usr/local/go /usr/local/go
COPY --from=java /opt/java/openjdk /opt/java/openjdk
