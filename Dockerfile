# The CallFS image; see docs/start/containers.rst. Build it with: docker build -t callfs .
# To record the build for "callfs version", run "debian/copy-source DIRECTORY" first, and build that directory.
# tests/manual/test_containers.py replays these steps, so use only the instructions that it understands.

# The steps are the same for linux/amd64 and linux/arm64.
# This stage's Python runs only the build tools. The image gets the tree that the package and the file also carry.
FROM python:3.15-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends binutils ca-certificates gcc libc6-dev
WORKDIR /source
COPY etc/dev/release-lock.txt ./
RUN python3 -m venv /tools && /tools/bin/pip install --quiet --require-hashes -r release-lock.txt
COPY . ./
RUN /tools/bin/python etc/bundle/tree.py /opt/callfs --prefix /opt/callfs \
        --bill-of-materials /usr/share/doc/callfs/callfs.cdx.json \
    && install -m 755 etc/container/entrypoint /opt/callfs/bin/entrypoint

FROM debian:12-slim
# The tree for arm64 lacks ISA-L and libseccomp.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates fonts-liberation \
        libisal2 libseccomp2 restic tini \
    && rm -rf /var/lib/apt/lists/*
# A new volume takes its owner from its mount point. The nodes of a cluster share their join token in /join.
RUN groupadd --gid 10001 callfs \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/callfs --no-create-home --shell /usr/sbin/nologin callfs \
    && install -d -o callfs -g callfs -m 750 /var/lib/callfs /join \
    && ln -s /opt/callfs/bin/callfs /opt/callfs/bin/python3 /usr/local/bin/
COPY --from=build /opt/callfs /opt/callfs
COPY --from=build /usr/share/doc/callfs /usr/share/doc/callfs

# Published ports reach the container through its network interface, not through its loopback address.
ENV CALLFS_SERVER__LISTEN_ADDR=:8443 \
    CALLFS_S3__LISTEN_ADDR=:9000
EXPOSE 8443 9000
USER 10001:10001
VOLUME /var/lib/callfs
# Commands find config.yaml in the working directory, including those that "docker exec" runs.
WORKDIR /var/lib/callfs
HEALTHCHECK --interval=10s --timeout=20s --start-period=60s CMD ["callfs", "healthcheck"]
# The kernel discards signals for a PID 1 that has no handler yet. With tini, a container also stops during startup.
ENTRYPOINT ["tini", "-s", "--", "/opt/callfs/bin/entrypoint"]
CMD ["server"]
