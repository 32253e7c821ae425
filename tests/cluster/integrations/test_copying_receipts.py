"""An admin's export and import copy the receipts. Those of an application leave them out, and say so."""

import pytest

from kvnode.admin.security.user_rules import APPLICATION_RULES
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST
from tests.support.cluster.migration import kvclient, nodes, raw


@pytest.mark.parametrize("job", ["small", "x" * 3_000_000], ids=["small", "large"])
def test_only_an_admin_copies_the_receipts(make_cluster, tmp_path, job):
    (users := tmp_path / "users.acl").write_bytes(b"user app on >secret " + APPLICATION_RULES)
    cluster = started(make_cluster("A", {"acl_file": users}))
    do = raw(*cluster.address("A")).execute_command
    as_app = "--node", f"redis://app:secret@{HOST}:{cluster.address('A')[1]}"
    do("HSET", "kvnode:receipts", "id", job)
    do("COPY", "kvnode:receipts", "kvnode:receipts", "DB", 3)  # That database has no other key.
    do("HSET", "k", "f", "v")

    def copy(direction, name, user):
        code, _, errors = kvclient(direction, tmp_path / name, "--verify", *user)
        assert (code, "needs an admin" in errors) == (0, user is as_app), errors

    copy("export", "all", nodes(cluster))
    copy("export", "own", as_app)
    assert "kvnode:receipts" not in (tmp_path / "own").read_text()
    do("FLUSHALL")
    copy("import", "all", as_app)
    assert (do("HGET", "k", "f"), do("EXISTS", "kvnode:receipts")) == (b"v", 0)
    copy("import", "all", nodes(cluster))
    assert b"receipts:2" in do("INFO", "stats")
