# Builds the images of both programs:
#
#   docker build -f deploy/Dockerfile --target overlay-operator -t ghcr.io/rustyonions/overlay-operator:0.8.0 .
#   docker build -f deploy/Dockerfile --target overlay-daemon   -t ghcr.io/rustyonions/overlay-daemon:0.8.0 .
#
# Each contains its program and the shared libraries (see deploy/rootfs), and runs as a user that is not root. The
# operator's image also has the daemon, for `overlay-operator local`. The daemon's image also has /static/overlay-daemon,
# which needs no libraries, for `COPY --from` into other images.
FROM docker.io/library/rust:1.95-bookworm AS build
RUN cargo install --locked --features cli cargo-about@0.9.3
WORKDIR /src
COPY . .
RUN deploy/licences/collect /licences
# Removing target/ keeps gigabytes out of the layer cache.
RUN cargo build --profile lto --locked -p overlay-daemon --features jemalloc \
    && cargo build --release --locked -p overlay-operator \
    && deploy/rootfs /rootfs/overlay-daemon target/lto/overlay-daemon \
    && deploy/rootfs /rootfs/overlay-operator target/release/overlay-operator target/lto/overlay-daemon \
    && deploy/static lto /rootfs/overlay-daemon/static/overlay-daemon \
    && rm -r target

FROM scratch AS overlay-daemon
COPY --from=build /rootfs/overlay-daemon /
COPY --from=build /licences/overlay-daemon /usr/share/doc/overlay-daemon
ENV PATH=/usr/bin
USER 65532:65532
ENTRYPOINT ["/usr/bin/overlay-daemon"]

FROM scratch AS overlay-operator
COPY --from=build /rootfs/overlay-operator /
COPY --from=build /licences /usr/share/doc
ENV PATH=/usr/bin
USER 65532:65532
ENTRYPOINT ["/usr/bin/overlay-operator"]
