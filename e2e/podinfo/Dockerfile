# The file layout of podinfo's own image, which its manifests rely on. `build` provides the context.
FROM scratch
COPY podcli /usr/local/bin/
COPY podinfo /home/app/
COPY ui /home/app/ui
ENV PATH=/usr/local/bin
WORKDIR /home/app
USER 65532:65532
