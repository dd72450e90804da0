FROM scratch
COPY link /link
COPY queries.jar /jars/
USER 65532:65532
ENTRYPOINT ["/link"]
