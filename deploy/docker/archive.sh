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
exec kvnode archive "$ARCHIVE_LOCATION" ${ARCHIVE_KEEP:+"--keep=$ARCHIVE_KEEP"} \
  --user archive --password-file archive.password \
  --tls-ca-file ca.crt --tls-cert-file backup.crt --tls-key-file backup.key
