# Context: a folder that `build` fills.
FROM scratch
COPY . /
ENV PATH=/usr/lib/postgresql/current/bin:/usr/sbin:/usr/bin:/bin
USER 65532:65532
WORKDIR /tmp
ENTRYPOINT ["bash", "-euc"]
