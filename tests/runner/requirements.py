"""Finds what this machine lacks for a run without skips, so that the user need not wait for those tests."""

import os
import resource
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

from kvnode.runtime.tuning.huge_pages import can_use_huge_pages
from tests.support.redis_server import find_redis
from tests.support.releases import COMMITS

PROGRAMS = """
    awk cc chromedriver chromium curl docker-compose etcd git haproxy helm ip jq kube-apiserver kube-controller-manager
    kubectl mkfs.ext4 nft nginx node npm nsenter nutcracker openssl php prometheus prometheus-redis-exporter promtool
    redis-benchmark redis-cli ruby sidekiq strace systemd-analyze valgrind valkey-server weed
"""
FREE_GB_MIN = 30


def missing_requirements():
    temporary = tempfile.gettempdir()
    found = {name: shutil.which(name) for name in PROGRAMS.split()} | {
        "root": os.geteuid() == 0,
        **{f"redis-server {release}": find_redis(release) for release in ("7.0", "7.4", "8.8")},
        "php-predis": Path("/usr/share/php/Predis").exists(),
        "php-symfony-cache": Path("/usr/share/php/Symfony/Component/Cache").exists(),
        "ruby-redis-namespace": _succeeds("ruby", "-e", "require 'redis/namespace'"),
        "php-redis": _succeeds("php", "--ri", "redis"),
        "the full git history": all(_succeeds("git", "cat-file", "-e", commit) for commit in COMMITS.values()),
        "mount, network and time namespaces": _succeeds("unshare", "--mount", "--net", "--time", "true"),
        "user namespaces": _succeeds("unshare", "--map-user=nobody", "true"),
        "loop devices": Path("/dev/loop-control").exists(),
        "the IPv6 address ::1": _has_ipv6(),
        "transparent huge pages in the mode madvise": can_use_huge_pages()
        and "[madvise]" in Path("/sys/kernel/mm/transparent_hugepage/enabled").read_text(),
        "a limit of 3,000 open files": resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= 3000,
        f"{FREE_GB_MIN} GB of free space in {temporary}": shutil.disk_usage(temporary).free >= FREE_GB_MIN * 10**9,
        "a TMPDIR that is not on tmpfs": not _succeeds("df", "--type=tmpfs", temporary),
    }
    return [name for name, is_found in found.items() if not is_found]


def _succeeds(*command):
    return shutil.which(command[0]) and subprocess.run(command, capture_output=True).returncode == 0


def _has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True
