# All four programs in a small image:
#   docker build -f deploy/docker/Dockerfile --build-arg DURAMEN_COMMIT="$(git rev-parse --short=12 HEAD)" -t duramen .
# Run it with a volume for /var/lib/duramen and a stop timeout of 90 seconds (docker run --stop-timeout 90).

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
# What the programs say that they were built from: the history is not in the build's context.
ARG DURAMEN_COMMIT=
RUN cargo build --release --locked --workspace --bins \
    && install -D -t /image/usr/bin target/release/duramen target/release/duramen-archiver \
        target/release/duramen-restore target/release/duramenctl \
    && install -d -m 0700 /image/var/lib/duramen

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /image/usr/bin/ /usr/bin/
# A new volume takes over its owner.
COPY --from=build --chown=65532:65532 /image/var/lib/duramen /var/lib/duramen
ENV DURAMEN_NODE__DATA=/var/lib/duramen \
    DURAMEN_TELEMETRY__LOG_FORMAT=json \
    MALLOC_ARENA_MAX=2
USER 65532:65532
WORKDIR /var/lib/duramen
VOLUME /var/lib/duramen
EXPOSE 7700 7702
STOPSIGNAL SIGTERM
# Unhealthy is what a restart may heal; a degraded node (its archive lags, its disk is full) goes on serving.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
    CMD ["/usr/bin/duramenctl", "health", "--degraded-ok"]
ENTRYPOINT ["/usr/bin/duramen"]
CMD ["serve"]
