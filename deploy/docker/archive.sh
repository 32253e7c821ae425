#!/bin/sh
# Archives the cluster at $KVCLIENT_NODES. The Compose file and the chart mount these files of the folder `operator`.
set -ae
unset KVNODE_CONFIG
cd /etc/kvnode
. ./archive.env
case ${ARCHIVE_LOCATION:?}/ in /var/lib/kvnode/* | file:///var/lib/kvnode/*)
  echo "ARCHIVE_LOCATION: $ARCHIVE_LOCATION would be lost with the container; mount a volume at /mnt/archive" >&2
  exit 2
esac
# Only a cluster that requires client certificates needs one. The deployments of 0.5.0 mount that of backups.
if [ -e client.key ]; then
  KVCLIENT_TLS_CERT_FILE=client.crt KVCLIENT_TLS_KEY_FILE=client.key
elif [ -e backup.key ]; then
  KVCLIENT_TLS_CERT_FILE=backup.crt KVCLIENT_TLS_KEY_FILE=backup.key
  echo "warning: the archiver has backup.key, which cannot be revoked; see docs/reference/ARCHIVER_ACCESS.md" >&2
fi
exec kvnode archive "$ARCHIVE_LOCATION" ${ARCHIVE_KEEP:+"--keep=$ARCHIVE_KEEP"} \
  ${ARCHIVE_INTERVAL:+"--interval=$ARCHIVE_INTERVAL"} \
  --user archive --password-file archive.password --tls-ca-file ca.crt
