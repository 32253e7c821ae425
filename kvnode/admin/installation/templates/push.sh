#!/bin/sh
# Copies the node folders to their servers: sh push.sh [ID...]
# Each server is the host in its folder's kvnode.toml. A new one also gets the user kvnode and the systemd unit.
# The drop-in data.conf makes the unit wait for the volume of the data directory, and lets the node write there.
# Nothing is started or deleted. Running nodes reload their users and certificates.
set -u
CDPATH='' cd -- "$(dirname -- "$0")" || exit

# Runs the command $2 as root on the host $1. To use another account, end the line with: "me@$1" "sudo $2"
remote() {
  ssh -o ConnectTimeout=10 -o ServerAliveInterval=10 "root@$1" "$2"
}

# This runs on the server, with the member's id, host and data directory as arguments, and the files as its input.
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
tar -xpof -
unit=/etc/systemd/system/kvnode.service
is_new=
systemctl cat kvnode >/dev/null 2>&1 || { install -m 644 kvnode.service $unit && is_new=1; }
reload=$is_new
quoted() { printf "\"%s\"" "$(printf "%s\n" "$1" | sed "s/[\"\\]/\\\\&/g; s/%/%%/g")"; }
if [ -n "$3" ]; then
  data=$(readlink -m "$3" 2>/dev/null || printf %s "$3")
  parent=$(dirname "$data")
  [ "$parent" != / ] || parent=$data
  printf "# push.sh writes this file.\n[Unit]\nRequiresMountsFor=%s\n" "$(quoted "$data")" >data.conf
  case $data/ in /var/lib/kvnode/*) ;; *) printf "[Service]\nReadWritePaths=%s\n" "$(quoted "$parent")" >>data.conf ;; esac
  if ! cmp -s data.conf $unit.d/data.conf; then
    install -d -m 755 $unit.d
    install -m 644 data.conf $unit.d
    reload=1
  fi
  # Releases up to 0.6.0 put this line into the unit, and did not escape the path.
  old="ReadWritePaths=\"$(dirname "$3")\""
  if grep -qsxF "$old" $unit; then
    grep -vxF "$old" $unit >kvnode.service
    install -m 644 kvnode.service $unit
    reload=1
  fi
fi
[ -z "$reload" ] || systemctl daemon-reload
code=0
is_unused() { ! ls -A "$1" 2>/dev/null | grep -qvx lost+found; }
if [ -n "$3" ] && is_unused "$data"; then
  path=$data volume=
  until [ "$path" = / ]; do
    if systemctl is-active --quiet "$path"; then
      volume=$path
    elif systemctl cat "$path" >/dev/null 2>&1; then
      echo "$path is not mounted on $2, so the data directory was not set up." >&2
      code=12
    fi
    path=$(dirname "$path")
  done
  # Safety: On the root file system, an empty directory may be a mount point that systemd does not know.
  if [ $code = 0 ] && [ -n "$is_new$volume" ]; then
    if is_unused "$parent"; then own=$parent; else own=$data; fi
    [ -d "$own" ] || install -d -m 700 "$own"
    chown kvnode:kvnode "$own"
  fi
fi
cd "node-$1"
# A restore must change the cluster name together with the data. Otherwise the node could not start again.
name_in() { sed -nE "s/^ *cluster_name *= *.([A-Za-z0-9_.-]*).*/\1/p" "$1"; }
now=/etc/kvnode/kvnode.toml
if [ -e $now ] && grep -Eq "^ *id *= *.$1[^A-Za-z0-9_.-]" $now && grep -qwF -- "$2" $now &&
  [ "$(name_in $now)" != "$(name_in kvnode.toml)" ]; then
  [ ! -e "kvnode.toml.before-$(name_in kvnode.toml)" ] || code=10
  [ ! -e "$now.before-$(name_in $now)" ] || [ -e "kvnode.toml.before-$(name_in $now)" ] || code=11
  case $code in 10 | 11) rm -f kvnode.toml kvnode.toml.* ;; esac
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

# Prints the data directory of the member $1 if it is an absolute path, escaped for use between single quotes.
data_of() {
  sed -nE -e "s/^ *data *= *'(\/[^']*)'.*/\1/p" -e '/^ *data *= *"(\/([^"\\]|\\.)*)".*/{s//\1/;s/\\(.)/\1/g;p;}' \
    "node-$1/kvnode.toml" | sed "s/'/'\\\\''/g"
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
    pack kvnode.service "node-$id" | remote "$host" "sh -euc '$receive' sh $id '$host' '$(data_of "$id")'"; then
    echo "Copied node-$id to $host."
  else
    case $? in
    10) echo "Copied node-$id to $host, except for kvnode.toml, because a restore is prepared that this server has" \
      "not had. Restore the server, or cancel with: kvnode restore --undo" >&2 ;;
    11) echo "node-$id is from before a restore that $host has had, so kvnode.toml was not copied. Use the current" \
      "folders, undo the restore on that server too, or delete its kvnode.toml to reuse it." >&2 && code=1 ;;
    12) echo "Copied node-$id to $host. Mount the volume there, and then run: sh push.sh $id" >&2 && code=1 ;;
    *) fail "see the error above, and then run: sh push.sh $id" ;;
    esac
  fi
done
exit $code
