"""Tests which member a pod gets, and which files may go to Kubernetes."""

import shutil

import pytest

from kvnode.admin.errors import Refusal
from kvnode.admin.kubernetes.pod_folders import PodFolders, create


@pytest.fixture
def root(tmp_path):
    create(tmp_path, "shop", "kvnode:test", 2, (), 1, 1)
    return tmp_path


def test_a_returning_pod_gets_an_id_that_neither_the_cluster_nor_a_folder_has_had(root):
    assert PodFolders.read(root).member_for(1, ()).id == "kvnode-1"
    (root / "node-kvnode-1").rename(root / "removed-node-kvnode-1")
    new = PodFolders.read(root).member_for(1, ["kvnode-1-v2"])
    assert (new.id, new.client_address) == ("kvnode-1-v3", "kvnode-1.members.shop.svc:3000")


def test_the_secret_has_neither_the_key_of_the_ca_nor_a_password(root):
    own = {f"kvnode-{number}.{suffix}" for number in (0, 1) for suffix in ("toml", "crt", "key")}
    assert PodFolders.read(root).secret_data().keys() == {"ca.crt", "users.acl", "replicas", *own}


@pytest.mark.parametrize(
    ("name", "parts", "reason"),
    [
        ("operator/users.acl", ["operator/users.acl", b"user app on >secret +get\n"], "plain text"),
        ("operator/users.acl", [], "no users"),
        ("operator/users.acl", [b"user app +nonsense\n"], "users.acl"),
        ("operator/ca.crt", ["operator/ca.crt", "operator/ca.key"], "private key"),
        ("node-kvnode-1/node.key", ["operator/ca.key"], "node.key"),
    ],
)
def test_an_unusable_or_revealing_file_is_refused(root, name, parts, reason):
    (root / name).write_bytes(b"".join((root / each).read_bytes() if isinstance(each, str) else each for each in parts))
    with pytest.raises(Refusal, match=reason):
        PodFolders.read(root).secret_data()


def test_two_folders_for_one_pod_are_refused(root):
    shutil.copytree(root / "node-kvnode-1", root / "node-kvnode-1.old")
    with pytest.raises(Refusal, match="second or misnamed"):
        PodFolders.read(root)


@pytest.mark.parametrize(("namespace", "image", "reason"), [("My.Shop", "x", "--namespace"), ("shop", "", "--image")])
def test_a_bad_option_writes_nothing(tmp_path, namespace, image, reason):
    with pytest.raises(Refusal, match=reason):
        create(tmp_path, namespace, image, 3, (), 1, 1)
    assert not [*tmp_path.iterdir()]
