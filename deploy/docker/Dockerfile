# Build from the root of the checkout: docker build -f deploy/docker/Dockerfile -t kvnode .
# Do not use Alpine: google-crc32c has no fast checksums there.
FROM python:3.13-trixie AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /src

# This step checks the hashes. The next one uses only these wheels, and installs those that kvnode needs to run.
COPY requirements.lock ./
RUN python -m pip wheel --require-hashes --requirement requirements.lock --wheel-dir /wheels

# Compiling takes a few minutes. `--build-arg KVNODE_PURE=1` skips it.
ARG KVNODE_PURE=never
COPY . ./
RUN python -m venv --without-pip /opt/kvnode \
 && python -m pip --python /opt/kvnode/bin/python install --no-index --find-links /wheels '.[archive]' \
 && install -m 644 deploy/docker/archive.sh deploy/docker/probe.py /opt/kvnode \
 && install -m 755 deploy/docker/entrypoint.py /opt/kvnode

FROM python:3.13-slim-trixie
# Health checks use redis-cli. Under the name redis-server, redis-check-rdb is a server, which reads Redis's old files.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends redis-tools \
 && rm -rf /var/lib/apt/lists/* /var/lib/redis
# Scripts call Redis's entry point by its path. PATH has the wrappers first, and the real redis-server last.
RUN install -d /opt/kvnode/wrappers /opt/kvnode/redis \
 && ln -s /usr/bin/redis-check-rdb /opt/kvnode/redis/redis-server \
 && ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli \
 && for name in docker-entrypoint.sh redis-server valkey-server; do ln -s /opt/kvnode/entrypoint.py /usr/local/bin/$name; done \
 && for name in kvnode kvclient; do ln -s /opt/kvnode/entrypoint.py /opt/kvnode/wrappers/$name; done
# The modes let a container run as whichever user owns its key or its other files.
RUN groupadd --gid 10001 kvnode \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin kvnode \
 && install -d -o 10001 -g 10001 -m 770 /var/lib/kvnode \
 && install -d -o 10001 -g 10001 -m 1777 /data /tls
COPY --from=build /opt/kvnode /opt/kvnode
ENV PATH=/opt/kvnode/wrappers:/opt/kvnode/bin:$PATH:/opt/kvnode/redis \
    KVNODE_CONFIG=/etc/kvnode/kvnode.toml \
    KVNODE_CLOSE_WHEN_UNAVAILABLE=true \
    KVNODE_LISTEN=0.0.0.0 \
    KVNODE_HTTP=0.0.0.0:8080 \
    KVNODE_PROTECTED=true
WORKDIR /var/lib/kvnode
VOLUME /var/lib/kvnode /data
EXPOSE 3000 6379 8080 13000 23000
# This is not /readyz, because an orchestrator that replaces unhealthy containers must not stop a node that catches up.
HEALTHCHECK --interval=10s --timeout=10s --retries=6 CMD ["python", "/opt/kvnode/probe.py", "/healthz"]
# As in Redis's image, it starts as root to prepare the volume, and then changes to the user 10001.
USER 0:65534
ENTRYPOINT ["docker-entrypoint.sh"]
