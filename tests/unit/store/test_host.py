"""A store or sandbox that no node has taken over permits nothing."""

import pytest

from kvnode import versions
from kvnode.invariant import InvariantError
from kvnode.node.applying import Applier
from kvnode.scripting.scripts import Scripts
from kvnode.store.keyspace import KeySpace


def test_a_script_cannot_call_a_command_without_a_node():
    store = Applier(KeySpace()).evaluation
    with pytest.raises(InvariantError):
        store.run(store, [b"SET", b"k", b"v"], True, True)
    assert store.effects == []


def test_no_cluster_version_is_assumed_without_a_node():
    with pytest.raises(InvariantError):
        Applier(KeySpace()).evaluation.require_version(versions.COLLECTIONS)


def test_a_sandbox_without_a_host_reports_no_permission():
    scripts = Scripts(1_000, 1 << 24, float)
    sha = scripts.load(b"return tostring(redis.acl_check_cmd('GET', 'k'))")
    assert scripts.run(sha, [], [], None) == b"false"
