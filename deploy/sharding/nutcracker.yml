# Spreads keys over two kvnode clusters. See docs/reference/PROXIES.md.
kvnode:
  listen: 127.0.0.1:6379
  redis: true
  # The password of the default user in every cluster. Applications send the same one to nutcracker.
  redis_auth: REPLACE_WITH_THE_PASSWORD
  # Changing these three settings, or a name or weight below, assigns keys to other shards without moving them.
  hash: murmur
  hash_tag: "{}"
  distribution: ketama
  # Ejecting a shard would send its keys to another one, where they would be lost once it returns.
  auto_eject_hosts: false
  # With more connections, one client's commands could overtake each other.
  server_connections: 1
  # Longer than kvnode's request_timeout_ms, so that a failover is one slow reply.
  timeout: 10000
  servers:
    - 127.0.0.1:6401:1 shard1
    - 127.0.0.1:6402:1 shard2
