"""A cluster that requires TLS and a named user, for the tests of third-party programs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from click.testing import CliRunner

from kvnode.cli.security.user import user
from tests.support.certificates import Authority
from tests.support.cluster.fixtures import ReusedCluster
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster

CELERY_PATTERNS = ["&shop:/1.celeryev/worker.*", "&shop:/1.celery.pidbox"]
"""A pattern subscription needs a rule with exactly its pattern, as in Redis."""
USERS = {
    "default": ["off"],
    "admin": ["~*", "&*", "+@all"],
    "app": [],
    "shop": ["~shop:*", "&shop:*"],
    "shop-celery": ["~shop:*", "&shop:*", *CELERY_PATTERNS],
    "health": ["+info"],
    "exporter": ["+info", "+config|get", "+client|setname", "+latency|latest", "+slowlog|get", "+slowlog|len"],
}
"""The arguments of `kvnode user add` for each user."""


class SecuredCluster(Cluster):
    """The members are named by `host`, which is the only name in their certificates."""

    def __init__(self, directory: Path, host: str, client_certificates: str, ids: str = "ABC") -> None:
        acl_file = directory / "users.acl"
        options = {"acl_file": acl_file, "tls_client_certificates": client_certificates}
        super().__init__(directory, ids, PRODUCT_TIMEOUTS | options)
        self.host = host
        authority = Authority(directory / "certificates")
        self.with_tls(authority)
        self.ca_file = authority.ca_file
        self.client_files = authority.client("app") if client_certificates == "required" else None
        self.passwords = {name: _add_user(acl_file, name, rules) for name, rules in USERS.items()}
        self.credentials = self.login("admin")

    def member_spec(self, id: str) -> str:
        return super().member_spec(id).replace("=::1:", "=[::1]:")

    def client(self, id: str, **options: Any) -> redis.Redis:
        return super().client(id, **self.credentials | options)

    def login(self, name: str) -> dict[str, Any]:
        """Return the redis-py options for a user. The certificate and the hostname are verified."""
        options = {"username": name, "password": self.passwords[name], "ssl": True, "ssl_ca_certs": str(self.ca_file)}
        if self.client_files:
            options |= {"ssl_certfile": str(self.client_files.cert), "ssl_keyfile": str(self.client_files.key)}
        return options

    @property
    def other_host(self) -> str:
        """A name that reaches the nodes but is not in their certificates."""
        return "127.0.0.1" if self.host == "localhost" else "localhost"

    def denials(self) -> list[tuple[str, str]]:
        """Return the user and the command, key or channel of each entry in the ACL logs of the running nodes."""
        logs = [self.client(id, protocol=2, decode_responses=True).acl_log(128) for id in self.running]
        return [(entry["username"], entry["object"]) for log in logs for entry in log]


def _add_user(acl_file: Path, name: str, rules: list[str]) -> str:
    result = CliRunner().invoke(user, ["add", name, *rules, "--acl-file", str(acl_file)])
    assert result.exit_code == 0, result.output
    return result.stdout.strip()


@pytest.fixture(
    scope="session",
    params=[
        pytest.param(("localhost", "required"), id="hostname-mutual"),
        pytest.param(("127.0.0.1", "optional"), id="ip"),
    ],
)
def _secured_clusters(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ReusedCluster]:
    reused = ReusedCluster(lambda: SecuredCluster(tmp_path_factory.mktemp("secured") / "cluster", *request.param))
    yield reused
    reused.close()


@pytest.fixture
def secured(_secured_clusters: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three nodes with empty ACL logs: once named by IP address, and once by hostname with client certificates."""
    with _secured_clusters.borrow(request) as cluster:
        for id in cluster.ids:
            cluster.client(id).acl_log_reset()
        yield cluster
