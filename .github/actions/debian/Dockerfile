# This file has not been built on GitHub.
ARG RUST
FROM rust:${RUST}-bookworm
COPY --from=node:26-bookworm-slim /usr/local/ /usr/local/
COPY --from=mambaorg/micromamba:2.3.3 /bin/micromamba /usr/local/bin/
# deploy/release installs nothing itself.
RUN apt-get update -qq && apt-get install -y -qq --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
RUN rustup component add clippy rustfmt && rustup target add aarch64-unknown-linux-gnu
# The checkout belongs to the runner's user.
RUN git config --system safe.directory /weft
WORKDIR /weft
