# The workload of this project in the place of the suite's own, whose program is not published as source.
FROM scratch
COPY --from=shell /out/ /
COPY --from=build /out/workload /out/client /bin/
USER 65532:65532
ENTRYPOINT ["/bin/workload", "echo"]
