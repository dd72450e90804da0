# Spark with S3A, Iceberg, Delta Lake, the tests' jobs and the Spark operator. ../build prepares the files, because the
# test cluster cannot pull images. With a registry, use FROM apache/spark:4.1.4 and add that script's ARTIFACTS to
# /opt/spark/jars.
FROM scratch AS spark
COPY rootfs /
COPY home /opt/spark
COPY entrypoint spark-operator /opt/
COPY --chown=185:185 work-dir /opt/spark/work-dir
ENV SPARK_HOME=/opt/spark PATH=/usr/bin:/bin:/opt/spark/bin
WORKDIR /opt/spark/work-dir
USER 185:185
ENTRYPOINT ["/opt/entrypoint"]

FROM scratch AS minio
COPY minio /minio
COPY --chown=65532:65532 work-dir /tmp
USER 65532:65532
ENTRYPOINT ["/minio"]
