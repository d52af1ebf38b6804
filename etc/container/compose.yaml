# One CallFS node; see docs/start/containers.rst.
name: callfs

services:
  callfs:
    build: ../..
    image: callfs
    pull_policy: build
    container_name: callfs
    # Local clients only. Set up TLS before you publish a port on another address.
    ports:
      - 127.0.0.1:8443:8443   # REST API, WebDAV and web UI
      - 127.0.0.1:9000:9000   # S3 API
    environment:
      CALLFS_SERVER__EXTERNAL_URL: http://localhost:8443   # the URL in share links
    volumes:
      - data:/var/lib/callfs
    restart: unless-stopped
    # Unlike the default driver, this one rotates the log.
    logging: {driver: local}
    # Longer than server.shutdown_timeout, so that requests in flight can finish.
    stop_grace_period: 45s
    # The node fits its workers and buffers into a limit; see docs/reference/memory.rst.
    #mem_limit: 512m
    read_only: true
    tmpfs: [/tmp]
    security_opt: [no-new-privileges:true]

volumes:
  data:
