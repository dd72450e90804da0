# Context: a folder that `build` fills.
FROM scratch
COPY . /
ENV PATH=/usr/bin:/bin
USER 65532:65532
WORKDIR /app
