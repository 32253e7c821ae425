"""Builds deploy/docker/Dockerfile with a real Docker engine in a guest, once for all tests that need the image."""

import re
import shutil
from functools import cache

from tests.machines.guest import HANG_S, running_guests
from tests.machines.image import on_host
from tests.support.releases import ROOT

IMAGE = "kvnode:test"
SIZE = {"memory_mb": 6144, "cores": 2}


def build_image(guest):
    """The stand-in takes the names of the Dockerfile's base images. It has no compiler, so the build is pure."""
    guest.run("systemctl start docker; docker import /srv/base.tar base")
    guest.write("/srv/Dockerfile", "FROM base\nCOPY wheels /srv/wheels\n")
    guest.write("/srv/.dockerignore", "base.tar\n")
    builder, final = re.findall(r"(?m)^FROM (\S+)", (ROOT / "deploy/docker/Dockerfile").read_text())
    guest.run(f"docker build -t {builder} /srv; docker tag base {final}")
    print(
        guest.run(f"cd kvnode; docker build -f deploy/docker/Dockerfile --build-arg KVNODE_PURE=1 -t {IMAGE} .").stdout
    )


@cache
def disk_with_image(disk):
    """Return a copy of `disk` on which Docker has the image."""
    (target := disk / "docker").mkdir()
    with running_guests(target, disk, [1], **SIZE) as (guest,):
        build_image(guest)
        guest.run("systemctl stop docker containerd; sync; systemctl poweroff", check=False)
        guest.process.wait(HANG_S)
    on_host("qemu-img", "convert", "-O", "raw", guest.directory / "disk.qcow2", target / "disk.img")
    shutil.rmtree(guest.directory)
    for name in "vmlinuz", "initrd.img", "key":
        shutil.copy(disk / name, target)
    return target
