# The CallFS image; see docs/start/containers.rst. Build it with: docker build -t callfs .
# To record the build for "callfs version", run "debian/copy-source DIRECTORY" first, and build that directory.
# tests/manual/test_containers.py replays these steps, so use only the instructions that it understands.

# The steps are the same for linux/amd64 and linux/arm64.
FROM debian:12-slim AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates gcc libc6-dev \
        python3-dev python3-pip python3-setuptools python3-venv python3-wheel
WORKDIR /source
COPY debian/requirements.txt ./
COPY debian/install-dependencies ./
RUN sh install-dependencies /opt/callfs
COPY . ./
# twistd builds Twisted's plugin cache, which the node cannot write.
RUN pip wheel --no-deps --no-build-isolation --no-index --wheel-dir /wheel . \
    && pip --python /opt/callfs/bin/python3 install --no-index /wheel/*.whl \
    && python3 -m etc.licenses.notices /opt/callfs \
    && /opt/callfs/bin/twistd --help >/dev/null \
    && install -m 755 etc/container/entrypoint /opt/callfs/bin/entrypoint \
    && chmod -R a+rX /opt/callfs

FROM debian:12-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates fonts-liberation \
        libisal2 libseccomp2 libstdc++6 python3 restic tini \
    && rm -rf /var/lib/apt/lists/*
# A new volume takes its owner from its mount point. The nodes of a cluster share their join token in /join.
RUN groupadd --gid 10001 callfs \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/callfs --no-create-home --shell /usr/sbin/nologin callfs \
    && install -d -o callfs -g callfs -m 750 /var/lib/callfs /join \
    && ln -s /opt/callfs/bin/callfs /usr/local/bin/callfs
COPY --from=build /opt/callfs /opt/callfs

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
