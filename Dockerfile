# The project's images. All run as a non-root user, and the released ones contain only what their binary needs.
#
#   docker build .                     the operator
#   docker build --target sidecar .    the sidecar
#
# `--build-arg PROFILE=dev` compiles without optimization, as `make demo` does.
# `make image` builds the binaries once on the host, and replaces the first two stages with:
# --build-context build=DIR --build-context shell=DIR

FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
ARG PROFILE=release
ARG TARGETARCH
# Builds for several platforms run at the same time, and would share caches that have the same ID.
RUN --mount=type=cache,id=sidecar-registry-$TARGETARCH,target=/usr/local/cargo/registry \
    --mount=type=cache,id=sidecar-target-$TARGETARCH,target=/src/target \
    case $PROFILE in \
      release) directory=release flags="--release --no-default-features" ;; \
      dev) directory=debug flags= ;; \
      *) echo "PROFILE must be release or dev" >&2; exit 1 ;; \
    esac \
    && cargo build --locked --workspace $flags --bin operator --bin sidecar --bin workload \
    && mkdir -p /out/names && ln -s sidecar /out/names/conf \
    && cd "target/$(rustc --print host-tuple)/$directory" \
    && cp operator sidecar workload /etc/ssl/certs/ca-certificates.crt /out/

FROM docker.io/library/debian:trixie-slim AS shell
RUN apt-get update && apt-get install -y --no-install-recommends busybox-static \
    && mkdir -p /out/bin /out/tmp && chmod 1777 /out/tmp && cp /bin/busybox /out/bin/ \
    && for program in $(busybox --list); do [ "$program" = busybox ] || ln -s busybox "/out/bin/$program"; done

# For demos and tests: a server, a client, and a shell for debugging.
FROM scratch AS workload
LABEL org.opencontainers.image.title="sidecar-workload" \
      org.opencontainers.image.description="Server and client for the sidecar-operator demo and tests" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=shell /out/ /
COPY --from=build /out/workload /bin/workload
USER 65532:65532
ENTRYPOINT ["/bin/workload"]

# Debian packages neither MinIO nor Helm, so they come from conda-forge.
FROM docker.io/mambaorg/micromamba:2.3.2 AS minio
RUN micromamba create --yes --override-channels --channel conda-forge --prefix /tmp/minio \
    minio-server=2025.01.20.14.49.07

# For the demo and the tutorial: MinIO, Valkey, curl and the kubectl plugin. `e2e/demo-image` builds the same servers
# into an image without pulling any.
FROM docker.io/library/debian:trixie-slim AS demo
RUN apt-get update && apt-get install -y --no-install-recommends curl valkey-server \
    && rm -rf /var/lib/apt/lists && echo 'app:x:65532:65532::/tmp:/bin/sh' >>/etc/passwd
COPY --from=shell /out/bin/ /usr/local/bin/
COPY --from=minio /tmp/minio/bin/minio /usr/local/bin/minio
COPY --from=build /out/operator /usr/local/bin/kubectl-sidecar
# MinIO would otherwise look for updates on the internet.
ENV HOME=/tmp MINIO_UPDATE=off MINIO_BROWSER=off
USER 65532:65532

FROM docker.io/mambaorg/micromamba:2.3.2 AS client-packages
ARG CONDA_PLATFORM=linux-64
ARG CLIENT=helm
# Installing a package could patch its program, and macOS would then reject the signature.
RUN case $CLIENT in \
      helm) package=kubernetes-helm=4.2 ;; \
      kubectl) package=kubernetes-client=1.34 ;; \
      *) echo "CLIENT must be helm or kubectl" >&2; exit 1 ;; \
    esac \
    && CONDA_OVERRIDE_OSX=14 CONDA_PKGS_DIRS=/tmp/packages micromamba create --yes --download-only --no-deps \
      --override-channels --channel conda-forge --platform "$CONDA_PLATFORM" --prefix /tmp/unused "$package" \
    && mkdir /tmp/out && cp $(find /tmp/packages -path "*/bin/$CLIENT") /tmp/out/

# The demo copies the next two stages to the user's machine, with `--output`.
FROM scratch AS clients
COPY --from=client-packages /tmp/out/ /

FROM scratch AS plugin
COPY --from=build /out/operator /kubectl-sidecar

FROM scratch AS sidecar
LABEL org.opencontainers.image.title="sidecar" \
      org.opencontainers.image.description="HTTP load balancer, S3 cache, TCP and UDP proxy and key-value store in one sidecar" \
      org.opencontainers.image.licenses="Apache-2.0"
# The standard location of the public CA bundle.
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/sidecar /sidecar
# Symlinks to the sidecar, a multi-call binary that selects its command by name.
COPY --from=build /out/names/ /
# Lets `kubectl exec POD -c sidecar -- sidecar top` and `-- conf get KEY` find the binary.
ENV PATH=/
USER 65532:65532
ENTRYPOINT ["/sidecar"]

# The last stage is the default target of `docker build .`.
FROM scratch AS operator
LABEL org.opencontainers.image.title="sidecar-operator" \
      org.opencontainers.image.description="Kubernetes sidecar injector: admission webhook and controller" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/operator /operator
USER 65532:65532
ENTRYPOINT ["/operator"]
