# `build` provides the context.
FROM scratch
COPY podinfo /
USER 65532:65532
ENTRYPOINT ["/podinfo"]
