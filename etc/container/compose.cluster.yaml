# A cluster of three CallFS nodes on one host; see docs/start/containers.rst.
name: callfs-cluster

x-node: &node
  build: ../..
  restart: unless-stopped
  # Unlike the default driver, this one rotates the log.
  logging: {driver: local}
  # Longer than server.shutdown_timeout, so that requests in flight can finish.
  stop_grace_period: 45s
  read_only: true
  tmpfs: [/tmp]
  security_opt: [no-new-privileges:true]

# Each command configures its node on the first start. On later starts it only runs the node.
# Do not make a node wait until another is healthy: after a restart, none is healthy until two are running.
services:
  node-1:
    <<: *node
    container_name: callfs-node-1
    command: cluster init --directory /var/lib/callfs --address node-1 --node-id node-1 --token-file /join/token
    environment:
      CALLFS_SERVER__EXTERNAL_URL: https://localhost:8443
    ports: [127.0.0.1:8443:8443, 127.0.0.1:9000:9000]
    volumes: [node-1:/var/lib/callfs, join:/join]

  node-2:
    <<: *node
    container_name: callfs-node-2
    command: >-
      cluster join https://node-1:8443
      --directory /var/lib/callfs --address node-2 --node-id node-2 --token-file /join/token
    environment:
      CALLFS_SERVER__EXTERNAL_URL: https://localhost:8444
    ports: [127.0.0.1:8444:8443, 127.0.0.1:9001:9000]
    volumes: [node-2:/var/lib/callfs, join:/join]

  node-3:
    <<: *node
    container_name: callfs-node-3
    command: >-
      cluster join https://node-1:8443
      --directory /var/lib/callfs --address node-3 --node-id node-3 --token-file /join/token
    environment:
      CALLFS_SERVER__EXTERNAL_URL: https://localhost:8445
    ports: [127.0.0.1:8445:8443, 127.0.0.1:9002:9000]
    volumes: [node-3:/var/lib/callfs, join:/join]

volumes:
  node-1:
  node-2:
  node-3:
  join:
