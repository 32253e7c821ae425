#!/bin/bash
# image.sh ROOT: installs Debian with systemd, sshd and Docker in the directory ROOT. image.py caches the result.
set -euo pipefail
root=$1
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
inside() { chroot "$root" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive ${http_proxy:+"http_proxy=$http_proxy"} "$@"; }
write() { install -D -m "${2:-644}" /dev/stdin "$root$1"; }

debootstrap --variant=minbase --include=python3-venv,ca-certificates bookworm "$root" \
  "${mirror:?apt knows no Debian mirror; run apt-get update}"
cp /etc/resolv.conf /etc/hosts "$root/etc/"

printf '[global]\nno-index = true\nfind-links = /srv/wheels\ndisable-pip-version-check = true\n' | write /etc/pip.conf

# `docker import` turns base.tar into a stand-in for a Python image. Its apt finds only redis-tools, in /srv/debs.
base=$root/base
mkdir -p "$base/srv/debs/partial"
tar -C "$root" -c --exclude=./base --exclude='./dev/*' --exclude='./var/cache/apt/*' --exclude='./var/lib/apt/lists/*' \
  --exclude='./usr/share/'{doc,info,locale,man}'/*' . | tar -C "$base" -x
inside apt-get install -y --no-install-recommends --download-only -o Dir::Cache::archives=/base/srv/debs redis-tools
rm -r "$base"/srv/debs/{partial,lock} "$base"/etc/{resolv.conf,hosts}
for deb in "$base"/srv/debs/*.deb; do
  dpkg-deb --field "$deb"
  printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "${deb##*/}" "$(stat -c %s "$deb")" "$(sha256sum "$deb")"
done | write /base/srv/debs/Packages
echo 'deb [trusted=yes] file:/srv/debs ./' > "$base/etc/apt/sources.list"
inside chroot /base python3 -m venv /usr/local  # This adds `python` and pip.
tar -C "$base" -cf "$root/srv/base.tar" .
rm -r "$base"

printf '#!/bin/sh\nexit 101\n' | write /usr/sbin/policy-rc.d 755  # No service may start on the host.
echo MODULES=list | write /etc/initramfs-tools/conf.d/small
printf '%s\n' virtio_pci virtio_blk ext4 | write /etc/initramfs-tools/modules
inside apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
  systemd-sysv udev dbus linux-image-cloud-amd64 openssh-server iproute2 procps ufw libeatmydata1 \
  docker.io apparmor iptables containerd containernetworking-plugins conntrack dnsmasq-base
inside apt-get clean
rm "$root/usr/sbin/policy-rc.d"

# A test starts the services that it needs, because emulated CPU time is scarce.
inside systemctl disable docker.service docker.socket containerd.service
inside systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
  e2scrub_reap.service fstrim.timer getty.target
inside systemctl enable systemd-networkd

# The first interface carries only the host's SSH. The second one's MAC address selects 10.0.0.N. There is no gateway.
network() {
  printf '[Match]\nMACAddress=%s\n[Network]\nAddress=%s/24\nLinkLocalAddressing=no\n' "$1" "$2" |
    write "/etc/systemd/network/$2.network"
}
network 52:54:00:00:02:0f 10.0.2.15
for number in 1 2 3 4 100; do network "$(printf 52:54:00:00:00:%02x $number)" 10.0.0.$number; done
echo '127.0.0.1 localhost guest' > "$root/etc/hosts"
echo guest > "$root/etc/hostname"
echo KexAlgorithms curve25519-sha256 | write /etc/ssh/sshd_config.d/fast.conf  # The default takes seconds.
: > "$root/etc/resolv.conf"
: > "$root/etc/machine-id"
