# Builds the images of both programs:
#
#   docker build -f deploy/Dockerfile --target overlay-operator -t registry.example.org/overlay-operator:0.13.0 .
#   docker build -f deploy/Dockerfile --target overlay-daemon   -t registry.example.org/overlay-daemon:0.13.0 .
#
# Each contains its program and the shared libraries (see deploy/rootfs), and runs as a user that is not root. The
# operator's image also has the daemon, for `overlay-operator local`. The daemon's image also has /static/overlay-daemon,
# which needs no libraries, for `COPY --from` into other images.
#
# `--build-arg PROFILE=quick` builds a less optimised daemon in half the time, and no static one. deploy/up and Compose
# do that.
FROM docker.io/library/rust:1.100-bookworm AS build-daemon
ARG PROFILE=release
COPY . /src
RUN --mount=type=cache,id=overlay,target=/cache,sharing=locked /src/deploy/compile overlay-daemon "$PROFILE"

FROM build-daemon AS build-operator
RUN --mount=type=cache,id=overlay,target=/cache,sharing=locked /src/deploy/compile overlay-operator

FROM scratch AS overlay-daemon
COPY --from=build-daemon /rootfs/overlay-daemon /
ENV PATH=/usr/bin
USER 65532:65532
ENTRYPOINT ["/usr/bin/overlay-daemon"]

FROM scratch AS overlay-operator
COPY --from=build-operator /rootfs/overlay-operator /
ENV PATH=/usr/bin
USER 65532:65532
ENTRYPOINT ["/usr/bin/overlay-operator"]
