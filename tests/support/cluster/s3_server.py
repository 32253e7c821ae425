"""Runs SeaweedFS as an S3 server on loopback, with authentication and without telemetry."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from obstore.exceptions import BaseError
from obstore.store import S3Store

from kvnode.local.ports import HOST, reserve_port
from kvnode.local.processes import spawn
from tests.support.cluster.harness import HANG_S, eventually, node_environment

BUCKET = "backups"
USERS = {"archiver": ["Read", "Write", "List"], "reader": ["Read", "List"]}
"""Neither is an admin, for whom SeaweedFS would create a missing bucket."""
SECRET = "dummy/Secret+0123456789"
CLOUD_PREFIXES = ("AWS_", "GOOGLE_", "AZURE_")
_PARTS = "master", "volume", "filer", "s3"
_PORTS = [f"{part}.port{kind}" for part in _PARTS for kind in ("", ".grpc")]


def variables_for(endpoint, user="archiver"):
    """Return the environment variables that lead to a server, and to no cloud service."""
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_METADATA_ENDPOINT": endpoint,
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": f"{user}-key",
        "AWS_SECRET_ACCESS_KEY": SECRET,
    }


class S3Server:
    """A server with one empty bucket, which runs within a `with` block. `url` is a location in that bucket."""

    url = f"s3://{BUCKET}/prod"

    def __init__(self, directory):
        if not shutil.which("weed"):
            pytest.skip("needs SeaweedFS (weed)")
        self.directory = directory
        self.process = None
        self._reservations = ExitStack()
        self._ports = {name: reserve_port(self._reservations) for name in _PORTS}
        self.address = HOST, self._ports["s3.port"]
        self.endpoint = f"http://{HOST}:{self._ports['s3.port']}"

    def __enter__(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        users = [
            {"name": name, "credentials": [{"accessKey": f"{name}-key", "secretKey": SECRET}], "actions": actions}
            for name, actions in USERS.items()
        ]
        (self.directory / "users.json").write_text(json.dumps({"identities": users}))
        try:
            self.launch()
            eventually(lambda: "Start Seaweed S3 API Server" in self._output(), "SeaweedFS listens")
            self.shell(f"s3.bucket.create -name {BUCKET}")
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        for part in _PARTS:  # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{part}-grpc-{self._ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)
        self._reservations.close()

    def variables(self, user="archiver"):
        return variables_for(self.endpoint, user)

    def environment(self, user="archiver"):
        """Return the whole environment for a `kvnode` command."""
        inherited = {name: value for name, value in node_environment().items() if not name.startswith(CLOUD_PREFIXES)}
        return inherited | self.variables(user)

    def client(self):
        """Return an obstore client for the bucket, which uses none of kvnode's code."""
        config = {"aws_endpoint_url_s3": self.endpoint, "access_key_id": "archiver-key", "secret_access_key": SECRET}
        return S3Store(BUCKET, config=config, client_options={"allow_http": True}, retry_config={"max_retries": 0})

    def launch(self):
        options = self._ports | {
            "dir": ".",
            "ip": HOST,
            "ip.bind": HOST,
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 4096,
            "volume.max": 100,
            "volume.minFreeSpace": 0,
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.localSocket": "s3.sock",
            "s3.config": "users.json",
            "s3.port.iceberg": 0,
        }
        command = ["weed", "-logtostderr", "server", *(f"-{name}={value}" for name, value in options.items())]
        with (self.directory / "weed.out").open("ab") as out:
            self.process = spawn(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, **self._isolation())

    def wait_until_ready(self):
        client = self.client()

        def stores():
            self._output()
            with suppress(BaseError, FileNotFoundError):
                for _ in range(2):  # Once it has a volume, the master delays writes until it is 15 seconds old.
                    client.put("ready", b"ready")
                client.delete("ready")
                return True

        eventually(stores, "SeaweedFS stores an object", poll_s=0.1)

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def shell(self, *lines):
        """Run commands of SeaweedFS's admin shell."""
        ports = self._ports
        flags = [f"-{part}={HOST}:{ports[f'{part}.port']}.{ports[f'{part}.port.grpc']}" for part in ("master", "filer")]
        options = {"input": "\n".join([*lines, ""]), "text": True, "timeout": HANG_S, "stderr": subprocess.STDOUT}
        return subprocess.check_output(["weed", "-logtostderr", "shell", *flags], **options, **self._isolation())

    def _isolation(self):
        """Keep the user's own settings and credentials from SeaweedFS."""
        home = str(self.directory)
        one_volume = {"WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}
        return {"cwd": home, "env": {"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home} | one_volume}

    def _output(self):
        text = (self.directory / "weed.out").read_text(errors="replace")
        assert self.process.poll() is None, f"SeaweedFS has exited:\n{text[-3000:]}"
        return text


@pytest.fixture
def s3(tmp_path):
    """A running S3Server."""
    with S3Server(tmp_path / "s3") as server:
        yield server
