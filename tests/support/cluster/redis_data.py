"""Lets a real Redis leave its files in a directory."""

import subprocess
from contextlib import suppress

import redis

from tests.support.cluster.harness import eventually, free_ports
from tests.support.redis_server import require_redis

LIBRARY = "#!lua name=app\nredis.register_function('answer', function() return 42 end)"


def left_by_redis(directory, *, appendonly=False, release="7.0", keys=0):
    """Write a snapshot, and then the key `after-snapshot`, which only an append-only file gets."""
    (port,) = free_ports(1)
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes" if appendonly else "no"]
    with subprocess.Popen([require_redis(release), *options], cwd=directory, stdout=subprocess.DEVNULL) as process:
        try:
            with redis.Redis("127.0.0.1", port, retry=None) as client:

                def is_up():
                    with suppress(redis.ConnectionError):
                        return client.ping()

                eventually(is_up, "Redis is up")
                client.pipeline().set("session", "s", ex=3600).incr("runs").select(3).rpush("jobs", 1, 2).select(
                    0
                ).execute()
                client.function_load(LIBRARY, replace=True)
                client.eval("for i = 1, ARGV[1] do redis.call('SET', 'key:' .. i, i) end", 0, keys)
                client.save()
                client.set("after-snapshot", "yes")
        finally:
            process.terminate()


def state_of(directory):
    """Return the contents and attributes of all files but kvnode's own."""
    files = [path for path in directory.rglob("*") if "kvnode-data" not in path.parts]
    stats = {path: path.stat() for path in files}
    return {
        path: (path.is_file() and path.read_bytes(), s.st_uid, s.st_mode, s.st_mtime_ns) for path, s in stats.items()
    }
