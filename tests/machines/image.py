"""Builds the guests' disk: a cached Debian system (image.sh), to which each run adds the checkout and a new SSH key.

| In the guest | Contents |
| /root/kvnode | The checkout, with its uncommitted changes |
| /opt/kvnode | The pure build, installed by the commands of THREE_MACHINES.md |
| /srv/wheels | The wheels of requirements.lock. pip uses no other source. |
| /srv/base.tar | A root file system for `docker import`, with Python, pip and an apt source for redis-tools |
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.cluster.deployments import manual_commands
from tests.support.releases import COMMITS, ROOT

RECIPE = Path(__file__).with_name("image.sh")
LOCK_FILE = ROOT / "requirements.lock"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kvnode-machines"
PROGRAMS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "debootstrap": "debootstrap",
    "mke2fs": "e2fsprogs",
    "ssh": "openssh-client",
    "git": "git",
}
"""The programs that the host needs, and their Debian packages."""


def missing_requirements():
    missing = [f"{name} (Debian: {package})" for name, package in PROGRAMS.items() if not shutil.which(name)]
    missing += [] if shutil.which("docker-compose") else ["docker-compose 2 (from conda-forge)"]
    missing += [] if os.uname().machine == "x86_64" and shutil.which("apt-get") else ["Debian on x86-64"]
    return missing + ([] if os.geteuid() == 0 else ["root"])


def on_host(*command, **options):
    done = subprocess.run(command, capture_output=True, **options)
    assert done.returncode == 0, f"{command}\n{(done.stdout[-3000:] + done.stderr[-3000:]).decode()}"
    return done.stdout


def cached(name, recipe, build):
    """Return the directory that `build` fills. It is built again whenever the file `recipe` changes."""
    directory = CACHE / f"{name}-{hashlib.sha256(recipe.read_bytes()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True, mode=0o700)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            for outdated in CACHE.glob(f"{name}-*"):
                on_host("rm", "-rf", "--one-file-system", outdated)
            build(unfinished := directory.with_suffix(".tmp"))
            unfinished.rename(directory)
    return directory


def download_wheels(directory):
    platforms = [f"--platform=manylinux{glibc}_x86_64" for glibc in ("2014", "_2_28", "_2_34")]
    options = ["--python-version=3.11", "--only-binary=:all:", "--require-hashes", "--no-deps", *platforms]
    on_host(sys.executable, "-m", "pip", "download", *options, "-r", LOCK_FILE, "--dest", directory)


def copy_source(target, release=None):
    """Copy the files that git tracks or would add, or those of an earlier release."""
    target.mkdir()
    if release:
        archive = on_host("git", "archive", COMMITS[release], cwd=ROOT)
    else:
        names = on_host("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
        archive = on_host("tar", "-c", "--null", "--ignore-failed-read", "-T", "-", cwd=ROOT, input=names)
    on_host("tar", "-xo", "-C", target, input=archive)


def install_kvnode(root, source):
    """Follow the manual in a chroot, which takes seconds instead of an emulated CPU's minutes. There is no compiler."""
    *commands, profile = manual_commands("Install on the servers")
    # An upgrade in the guest takes half as long if pip needs no build environment. The value `false` turns that off.
    pip = "/opt/kvnode/bin/pip"
    faster = [f"{pip} install --upgrade setuptools", f"{pip} config --site set install.no-build-isolation false"]
    script = "\n".join([f"cd {source}", *commands, *faster])
    on_host(shutil.which("chroot"), root, "sh", "-euc", script, env={"PATH": "/usr/bin", "HOME": "/root"})
    with (root / "root/.profile").open("a") as file:
        print(profile, file=file)


def build_disk(directory, release=None, files=None):
    """Write `disk.img`, `vmlinuz`, `initrd.img` and the SSH key `key` to `directory`, and return it.

    With `release`, that release is installed instead, from /root/kvnode-RELEASE. `files` maps further paths in the
    guest to files of the host."""
    root = directory / "root"
    on_host("cp", "-a", cached("debian", RECIPE, lambda target: on_host("bash", RECIPE, target)), root)
    shutil.copytree(cached("wheels", LOCK_FILE, download_wheels), root / "srv/wheels")
    copy_source(root / "root/kvnode")
    if release:
        copy_source(root / f"root/kvnode-{release}", release)
    install_kvnode(root, f"/root/kvnode-{release}" if release else "/root/kvnode")

    key = directory / "key"
    on_host("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    own_files = {
        "/root/.ssh/id_ed25519": key,
        "/root/.ssh/authorized_keys": key.with_suffix(".pub"),
        "/usr/libexec/docker/cli-plugins/docker-compose": shutil.which("docker-compose"),
    }
    for path, source in (own_files | (files or {})).items():
        (target := root / path.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    (root / "root/.ssh/known_hosts").write_text("* " + (root / "etc/ssh/ssh_host_ed25519_key.pub").read_text())

    for name in ("vmlinuz", "initrd.img"):
        shutil.copy(root / name, directory)
    on_host("mke2fs", "-q", "-t", "ext4", "-d", root, directory / "disk.img", "16G")
    shutil.rmtree(root)
    return directory
