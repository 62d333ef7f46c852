# Tidemark from its sources, for a machine that reaches a registry of images and crates.io:
#
#     docker build --file deploy/Dockerfile --tag tidemark:local .
#
# Without them, `deploy/image.sh` makes the same image of a program that was built on this machine.
FROM rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc g++ libc6-dev make \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --profile dist --locked --package tidemark-cli \
    && strip -o /tidemark target/dist/tidemark \
    && mkdir /data

# glibc, libgcc, name resolution and certificate authorities; no shell.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /tidemark /tidemark
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
WORKDIR /data
ENV TIDEMARK_DATA=/data
VOLUME /data
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s --retries=3 CMD ["/tidemark", "health"]
ENTRYPOINT ["/tidemark"]
