# Three secured nodes on one machine. docs/guide/DEPLOYMENT.md has the commands that write kvnode-cluster/ and .env.
name: kvnode

x-container: &container
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  # Only its owner can read a node's folder. The image's group 10001 can write to the volume.
  user: "${OWNER_UID:?write .env as docs/guide/DEPLOYMENT.md describes}:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s

x-node: &node
  <<: *container
  command: [start]
  environment:
    KVNODE_MAXMEMORY: 256MiB
    KVNODE_REPORT_AS_MASTER: "true" # Some clients with one address refuse a follower.
  mem_limit: 1536m # Raise it with maxmemory; see docs/guide/THREE_MACHINES.md.
  ulimits:
    nofile: 65536
  tmpfs: [/tmp]
  healthcheck:
    test: [CMD, python, /opt/kvnode/probe.py, /readyz]
    interval: 5s
    timeout: 10s
    retries: 3
    start_period: 5m

# Each node mounts its whole folder, because a mount of a single file would not follow a renewed certificate.
services:
  node-a:
    <<: *node
    ports:
      - 127.0.0.1:3000:3000
      - 127.0.0.1:8080:8080
      - 127.0.0.1:23000:23000
    volumes:
      - {type: bind, source: ./kvnode-cluster/node-A, target: /etc/kvnode, read_only: true, bind: {create_host_path: false}}
      - {type: volume, source: data-a, target: /var/lib/kvnode}
  node-b:
    <<: *node
    ports:
      - 127.0.0.1:3001:3001
      - 127.0.0.1:8081:8080
      - 127.0.0.1:23001:23001
    volumes:
      - {type: bind, source: ./kvnode-cluster/node-B, target: /etc/kvnode, read_only: true, bind: {create_host_path: false}}
      - {type: volume, source: data-b, target: /var/lib/kvnode}
  node-c:
    <<: *node
    ports:
      - 127.0.0.1:3002:3002
      - 127.0.0.1:8082:8080
      - 127.0.0.1:23002:23002
    volumes:
      - {type: bind, source: ./kvnode-cluster/node-C, target: /etc/kvnode, read_only: true, bind: {create_host_path: false}}
      - {type: volume, source: data-c, target: /var/lib/kvnode}
  archive:
    <<: *container
    profiles: [archive]
    entrypoint: [sh, /opt/kvnode/archive.sh]
    environment:
      KVCLIENT_NODES: node-a:3000,node-b:3001,node-c:3002
    mem_limit: 512m
    healthcheck: {test: [CMD, "true"], interval: 10s} # The image's check is for nodes. `kvnode status` shows the lag.
    # The rest of `operator`, such as ca.key and backup.key, stays outside. A restart mounts the current files.
    secrets:
      - {source: archive.env, target: /etc/kvnode/archive.env}
      - {source: archive.password, target: /etc/kvnode/archive.password}
      - {source: ca.crt, target: /etc/kvnode/ca.crt}

secrets:
  archive.env: {file: ./kvnode-cluster/operator/archive.env}
  archive.password: {file: ./kvnode-cluster/operator/archive.password}
  ca.crt: {file: ./kvnode-cluster/operator/ca.crt}

volumes:
  data-a:
  data-b:
  data-c:
