# The context is the root file system that `build` prepares.
FROM scratch
COPY . /
# MinIO would otherwise look for updates on the internet.
ENV PATH=/bin LD_LIBRARY_PATH=/lib HOME=/tmp MINIO_UPDATE=off MINIO_BROWSER=off
USER 65532:65532
