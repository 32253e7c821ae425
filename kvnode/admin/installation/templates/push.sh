#!/bin/sh
# Copies the node folders to their servers: sh push.sh [ID...]
# Each server is the host in its folder's kvnode.toml. A new one also gets the user kvnode and the systemd unit.
# Nothing is started or deleted. Running nodes reload their users and certificates.
set -u
CDPATH='' cd -- "$(dirname -- "$0")" || exit

# Runs the command $2 as root on the host $1. To use another account, end the line with: "me@$1" "sudo $2"
remote() {
  ssh -o ConnectTimeout=10 -o ServerAliveInterval=10 "root@$1" "$2"
}

# This runs on the server, with the member's id as $1, its host as $2 and the files on its standard input.
receive='
umask 077
if [ -e /etc/kvnode/kvnode.toml ] && systemctl is-active --quiet kvnode &&
  ! grep -Eq "^ *id *= *.$1[^A-Za-z0-9_.-]" /etc/kvnode/kvnode.toml; then
  echo "Another member runs on this server. Check the address of $1, or stop that member." >&2
  exit 1
fi
id kvnode >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/kvnode kvnode
mkdir -p /etc/kvnode
new=$(mktemp -d /etc/kvnode/.push.XXXXXX)
trap "rm -rf $new" EXIT
cd "$new"
tar -xof -
if ! systemctl cat kvnode >/dev/null 2>&1; then
  data=$(sed -n "s/^ReadWritePaths=\"\(.*\)\"$/\1/p" kvnode.service)
  if [ -n "$data" ] && [ ! -e "$data" ]; then
    install -d -m 700 "$data"
    chown kvnode:kvnode "$data"
  fi
  install -m 644 kvnode.service /etc/systemd/system
  systemctl daemon-reload
fi
cd "node-$1"
# A restore must change the cluster name together with the data. Otherwise the node could not start again.
name_in() { sed -nE "s/^ *cluster_name *= *.([A-Za-z0-9_.-]*).*/\1/p" "$1"; }
now=/etc/kvnode/kvnode.toml
code=0
if [ -e $now ] && grep -Eq "^ *id *= *.$1[^A-Za-z0-9_.-]" $now && grep -qwF -- "$2" $now &&
  [ "$(name_in $now)" != "$(name_in kvnode.toml)" ]; then
  [ ! -e "kvnode.toml.before-$(name_in kvnode.toml)" ] || code=10
  [ ! -e "$now.before-$(name_in $now)" ] || [ -e "kvnode.toml.before-$(name_in $now)" ] || code=11
  [ $code = 0 ] || rm -f kvnode.toml kvnode.toml.*
fi
chown -R kvnode:kvnode .
chown kvnode:kvnode /etc/kvnode
find . -type f -exec sync {} +
find . | while IFS= read -r name; do
  if [ -d "$name" ]; then
    [ -d "/etc/kvnode/$name" ] || cp -a "$name" "/etc/kvnode/$name"
  else
    cmp -s "$name" "/etc/kvnode/$name" || mv -f "$name" "/etc/kvnode/$name"
  fi
done
sync /etc/kvnode
exit $code
'

# Prints the host of the member $1, whether its `cluster` setting is a string or a table.
host_of() {
  sed -E "s/#.*//; s/[\"' 	]//g; s/^[^A-Za-z0-9]*cluster[=.][{]?//" "node-$1/kvnode.toml" | tr ',' '\n' |
    awk -F= -v id="$1" '$1 "" == id { print $2 }' |
    sed -nE 's/^(\[([^]]+)\]|([^:]+)):[0-9].*/\2\3/p' | head -n 1
}

# The tar of macOS would add each file's extended attributes, which arrive as warnings and ._ files.
pack() {
  [ "$(uname)" != Darwin ] || set -- --no-xattrs "$@"
  COPYFILE_DISABLE=1 tar -chf - "$@"
}

fail() {
  echo "node-$id was not copied: $1" >&2
  code=1
}

[ $# -gt 0 ] || set -- node-*/
code=0
for id; do
  id=${id%/}
  [ -d "node-$id" ] || id=${id#node-}
  users=node-$id/users.acl
  if [ ! -f "node-$id/kvnode.toml" ]; then
    fail "there is no such folder"
  elif host=$(host_of "$id") && [ -z "$host" ]; then
    fail "its kvnode.toml has no address for $id"
  elif [ "$(for each in node-*; do host_of "${each#node-}"; done 2>/dev/null | grep -cxF -- "$host")" -gt 1 ]; then
    fail "another folder is for $host too, and this script sets up one member per server"
  elif key=$(find -L "node-$id" -name ca.key | head -n 1) && [ -n "$key" ]; then
    fail "$key would let that server issue any certificate; keep the CA's key only in the folder operator"
  elif [ "$users" -nt operator/users.acl ] && ! cmp -s operator/users.acl "$users"; then
    fail "$users is newer than operator/users.acl; copy the right one over the other"
  elif cp -p operator/users.acl "$users" && cat kvnode.service "node-$id"/node.* >/dev/null &&
    pack kvnode.service "node-$id" | remote "$host" "sh -euc '$receive' sh $id '$host'"; then
    echo "Copied node-$id to $host."
  else
    case $? in
    10) echo "Copied node-$id to $host, except for kvnode.toml, because a restore is prepared that this server has" \
      "not had. Restore the server, or cancel with: kvnode restore --undo" >&2 ;;
    11) echo "node-$id is from before a restore that $host has had, so kvnode.toml was not copied. Use the current" \
      "folders, undo the restore on that server too, or delete its kvnode.toml to reuse it." >&2 && code=1 ;;
    *) fail "see the error above, and then run: sh push.sh $id" ;;
    esac
  fi
done
exit $code
