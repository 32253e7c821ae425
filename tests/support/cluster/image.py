"""Runs the image's last stage without Docker, on a private copy of this machine's files. It needs root.

The Dockerfile's own steps, variables and entry point run in new mount, network and process namespaces. This Python's
environment stands in for the first stage, and this machine's redis-tools for the package.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.local.processes import spawn
from tests.support.cluster.containers import DOCKERFILE, IMAGE_VARIABLES, image_instruction
from tests.support.cluster.harness import HANG_S, ROOT, eventually, node_environment

OWN_ADDRESS = "192.0.2.1"
"""The container's own address. A client that dials it is not on loopback."""
needs_namespaces = pytest.mark.skipif(
    not all(map(shutil.which, ("ip", "unshare", "nsenter", "setpriv", "redis-check-rdb"))),
    reason="needs iproute2, util-linux and redis-tools",
)
_STEPS = [each for each in re.findall(r"(?m)^RUN (.*)", DOCKERFILE.rpartition("\nFROM ")[2]) if "apt-get" not in each]
_PATH = re.search(r"PATH=(\S+)", image_instruction("ENV"))[1].replace("$PATH", "/usr/local/bin:/usr/sbin:/usr/bin")
_MOUNT = """
ip link set lo up; ip address add {address} dev lo
mount -t tmpfs none {top}; cd {top}; mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none root
for path in {shared}; do mkdir -p root$path; mount --bind $path root$path; done
mount -t proc none root/proc; mount --rbind /dev root/dev; mount -t tmpfs none root/dev/shm
mount -t tmpfs -o mode=755 none root/usr/local/bin; mount -t tmpfs -o mode=755 none root/opt
chroot root sh -ec {build}
"""
_BUILD = """
for path in {shared}; do while path=$(dirname $path); [ $path != / ]; do chmod o+x $path; done; done
rm -rf /data /var/lib/redis /var/lib/kvnode /etc/kvnode /bitnami /usr/bin/redis-server
mkdir /opt/kvnode; ln -s {prefix}/* {root}/deploy/docker/*.py /opt/kvnode
"""


class Container:
    """`volumes` maps paths in the container to directories of the test, and `files` to their contents."""

    def __init__(self, directory, command=(), *, environment=None, volumes=None, files=None, user="", read_only=False):
        (top := directory / "container").mkdir(exist_ok=True)
        self._log = directory / "container.log"
        inherited = {name: text for name, text in node_environment().items() if name.startswith("PYTHON")}
        self._environment = inherited | IMAGE_VARIABLES | {"PATH": _PATH} | (environment or {})
        others = [each for each in (sys.prefix, sys.base_prefix) if not each.startswith(("/usr", f"{ROOT}/"))]
        shared = shlex.join([str(ROOT), *others])
        build = _BUILD.format(shared=shared, prefix=sys.prefix, root=ROOT) + "\n".join(_STEPS)
        script = _MOUNT.format(address=OWN_ADDRESS, top=top, shared=shared, build=shlex.quote(build))
        for path, text in (files or {}).items():
            script += f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin root{path}\n"
        for path, source in (volumes or {}).items():
            script += f"mkdir -p root{path}; mount --bind {source} root{path}\n"
        if read_only:
            script += "mount -o remount,bind,ro root\n"
        self._enter = ["env", "-C", image_instruction("WORKDIR")]
        uid, _, gid = (user or image_instruction("USER")).partition(":")
        self._enter += ["setpriv", f"--reuid={uid}", f"--regid={gid or 0}", "--clear-groups"]
        script += (
            f"exec chroot root {shlex.join([*self._enter, *json.loads(image_instruction('ENTRYPOINT')), *command])}"
        )
        with self._log.open("wb") as log:
            self._process = spawn(
                ["unshare", "--mount", "--net", "--pid", "--kill-child", "sh", "-ec", script],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def __enter__(self):
        return self

    def __exit__(self, *error):
        """A change of user cancels --kill-child. The namespaces end with their first process."""
        if first := self._first_process():
            os.kill(int(first), signal.SIGKILL)
        self._process.wait(HANG_S)

    def _first_process(self):
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        return children.read_text().strip() if self._process.poll() is None else ""

    @property
    def log(self):
        return self._log.read_text()

    def wait_until_ready(self):
        def is_ready():
            assert self._process.poll() is None, self.log
            return "Ready to accept connections" in self.log

        eventually(is_ready, "the container is ready")
        return self

    def wait_for_exit(self):
        return self._process.wait(HANG_S)

    def run(self, *command):
        """Do what `docker exec` does."""
        words = ["nsenter", "--target", self._first_process(), "--mount", "--net", "--pid", "--root"]
        return subprocess.run([*words, *self._enter, *command], env=self._environment, capture_output=True, text=True)

    def ask(self, *words):
        """Return what redis-cli prints for a client that is not on loopback."""
        return self.run("redis-cli", "-h", OWN_ADDRESS, *words).stdout.strip()
