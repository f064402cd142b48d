# docker build -f deploy/examples/apps/rust/Dockerfile -t example-app:1 .
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p example-app \
    && deploy/rootfs /rootfs target/release/example-publisher target/release/example-subscriber

FROM scratch
COPY --from=build /rootfs /
ENV PATH=/usr/bin
USER 65532:65532
