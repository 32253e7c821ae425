# The arguments and probes of the Redis services of public projects, noted from their Compose files.
# Each password is replaced with "secret".
airflow:
  source: "apache/airflow airflow-core/docs/howto/docker-compose/docker-compose.yaml"
  image: redis:7.2-bookworm
  probe: [redis-cli, ping]
appwrite:
  source: "appwrite/appwrite docker-compose.yml"
  image: redis:7.4.7-alpine
  command: [redis-server, --maxmemory, 512mb, --maxmemory-policy, allkeys-lru, --maxmemory-samples, "5"]
  volume: /data
  probe: [redis-cli, ping]
authentik:
  source: "goauthentik/authentik docker-compose.yml"
  image: redis:alpine
  command: [--save, "60", "1", --loglevel, warning]
  volume: /data
  probe: [sh, -c, "redis-cli ping | grep PONG"]
chatwoot:
  source: "chatwoot/chatwoot docker-compose.production.yaml"
  image: redis:alpine
  command: [sh, -c, 'redis-server --requirepass ""']
  environment:
    REDIS_URL: redis://redis:6379
    REDIS_PASSWORD: ""
    REDIS_SENTINELS: ""
    REDIS_SENTINEL_MASTER_NAME: ""
    POSTGRES_PASSWORD: ""
    SMTP_PASSWORD: ""
    RAILS_INBOUND_EMAIL_PASSWORD: ""
  volume: /data
dify:
  source: "langgenius/dify docker/docker-compose.middleware.yaml"
  image: redis:6-alpine
  command: [redis-server, --requirepass, secret]
  environment:
    REDISCLI_AUTH: secret
    REDIS_PASSWORD: secret
    REDIS_HOST_VOLUME: ./volumes/redis/data
    EXPOSE_REDIS_PORT: "6379"
    POSTGRES_PASSWORD: secret
  volume: /data
  probe: [sh, -c, "redis-cli -a secret ping | grep -q PONG"]
directus:
  source: "directus/directus docker-compose.yml"
  image: redis:6-alpine
docmost:
  source: "docmost/docmost docker-compose.yml"
  image: redis:7.2-alpine
  volume: /data
frappe:
  source: "frappe/frappe_docker overrides/compose.redis.yaml"
  image: redis:6.2-alpine
  volume: /data
gitlab:
  source: "sameersbn/docker-gitlab docker-compose.yml"
  image: sameersbn/redis:4.0.9-2
  command: ["--loglevel warning"]
  volume: /var/lib/redis
immich:
  source: "immich-app/immich docker/docker-compose.yml"
  image: valkey/valkey:8-bookworm
  probe: [sh, -c, "redis-cli ping || exit 1"]
infisical:
  source: "Infisical/infisical docker-compose.prod.yml"
  image: redis
  environment:
    ALLOW_EMPTY_PASSWORD: "yes"
    REDIS_URL: redis://redis:6379
    POSTGRES_PASSWORD: secret
    SMTP_PASSWORD: ""
  volume: /data
langfuse:
  source: "langfuse/langfuse docker-compose.yml"
  image: redis:7
  command: [--requirepass, secret]
  probe: [redis-cli, ping]
mailcow:
  source: "mailcow/mailcow-dockerized docker-compose.yml"
  image: redis:7-alpine
  volume: /data
mastodon:
  source: "mastodon/mastodon docker-compose.yml"
  image: redis:7-alpine
  volume: /data
  probe: [redis-cli, ping]
misskey:
  source: "misskey-dev/misskey compose_example.yml"
  image: redis:7-alpine
  volume: /data
  probe: [sh, -c, "redis-cli ping"]
n8n:
  source: "n8n-io/n8n-hosting docker-compose/withPostgresAndWorker/docker-compose.yml"
  image: redis:7-alpine
  volume: /data
  probe: [redis-cli, ping]
netbox:
  source: "netbox-community/netbox-docker docker-compose.yml"
  image: valkey/valkey:8.0-alpine
  command: [sh, -c, "valkey-server --appendonly yes --requirepass $REDIS_PASSWORD"]
  environment:
    REDIS_PASSWORD: secret
  volume: /data
  probe: [sh, -c, "[ $(valkey-cli --pass \"${REDIS_PASSWORD}\" ping) = 'PONG' ]"]
nextcloud:
  source: "nextcloud/docker .examples/docker-compose/insecure/postgres/apache/compose.yaml"
  image: redis:alpine
outline:
  source: "outline/outline docker-compose.yml"
  image: redis
paperless:
  source: "paperless-ngx/paperless-ngx docker/compose/docker-compose.postgres.yml"
  image: redis:6.0
  volume: /data
plane:
  source: "makeplane/plane docker-compose.yml"
  image: redis:6.2.7-alpine
  volume: /data
posthog:
  source: "PostHog/posthog docker-compose.base.yml"
  image: redis:7.2-alpine
  command: [redis-server, --maxmemory-policy, allkeys-lru, --maxmemory, 200mb]
  probe: [redis-cli, ping]
postiz:
  source: "gitroomhq/postiz-app docker-compose.yaml"
  image: redis:7.2
  volume: /data
  probe: [sh, -c, "redis-cli ping"]
sail:
  source: "laravel/sail stubs/redis.stub"
  image: redis:alpine
  volume: /data
  probe: [redis-cli, ping]
searxng:
  source: "searxng/searxng-docker docker-compose.yaml"
  image: redis:alpine
  command: [redis-server, --save, "", --appendonly, "no"]
sentry:
  source: "getsentry/self-hosted docker-compose.yml"
  image: redis:6.2.14-alpine
  volume: /data
  probe: [sh, -c, "redis-cli ping"]
superset:
  source: "apache/superset docker-compose-non-dev.yml"
  image: redis:7
  volume: /data
twenty:
  source: "twentyhq/twenty packages/twenty-docker/docker-compose.yml"
  image: redis
  command: [--maxmemory-policy, noeviction]
weblate:
  source: "WeblateOrg/docker-compose docker-compose.yml"
  image: valkey/valkey:9.0.0
  command: [valkey-server, --save, "60", "1", --loglevel, warning]
  read_only: true
  volume: /data
zulip:
  source: "zulip/docker-zulip compose.yaml"
  image: redis:alpine
  command: [sh, -euc, '/usr/local/bin/docker-entrypoint.sh --requirepass "$(cat $REDIS_PASSWORD_FILE)"']
  environment:
    REDIS_PASSWORD_FILE: /run/secrets/zulip__redis_password
  volume: /data
  files:
    /run/secrets/zulip__redis_password: secret
