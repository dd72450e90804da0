# Context: a folder that `build` fills.
FROM scratch
COPY . /
ENV PATH=/usr/lib/postgresql/current/bin:/usr/bin:/bin
USER 65532:65532
