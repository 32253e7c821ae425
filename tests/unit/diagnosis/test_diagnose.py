"""Tests the warnings about users, memory, settings and upgrades."""

import pytest

from kvclient.requests import parse_info
from kvnode.diagnosis.diagnose import diagnose
from kvnode.diagnosis.users import local_users
from tests.support.cli.views import view_of
from tests.support.small_cluster import led_by

NEW = {"cluster_version": 3, "cluster_version_max": 4, "cluster_version_supported": 4}
OLD = dict.fromkeys(NEW, 3)
ADMIN = b"user admin on #aa #bb ~* +@all"


def warnings(*members, **users):
    common = {"last_seq": 1, "leader": "A"}
    return diagnose(view_of({"node": id} | common | each for id, each in zip("AB", members, strict=True)), users, 0)


def test_a_healthy_cluster_has_no_warning():
    cluster = led_by("A")
    assert warnings(*(parse_info(cluster.client(id).ask("INFO raft")) for id in "AB")) == []


def test_cluster_users_may_differ_while_a_member_lags_or_they_change():
    ahead = local_users([ADMIN, b"user app on #cc", b"user deleted on"], {b"admin": b"local", b"app": b"cluster"})
    behind = local_users([b"user admin on #bb #aa ~* +@all"], {b"admin": b"local", b"added": b"cluster"})
    assert warnings({}, {}, A=ahead, B=behind) == warnings({}, {}, A=ahead, B=local_users([ADMIN], {})) == []


def test_a_shadowed_user_is_named_if_the_users_are_known():
    users = local_users([ADMIN], {b"admin": b"both"})
    shadowing = {"acl_shadowed_users": 1}
    (line,) = warnings(shadowing, shadowing, A=users, B=users)
    assert "at A, B, so changes to those have no effect there: admin. Delete" in line
    (line,) = warnings({}, shadowing)
    assert "at B, so changes to those have no effect there: `ACL ORIGINS` names them." in line


@pytest.mark.parametrize(("used", "limit", "count"), [(90, 100, 0), (91, 100, 1), (91, 0, 0)])
def test_data_near_maxmemory_is_reported(used, limit, count):
    member = {"dataset_bytes": used, "maxmemory_bytes": limit}
    assert [line[:18] for line in warnings(member, member)] == ["The data takes 91%"] * count


@pytest.mark.parametrize(("release", "used", "count"), [(OLD, 90, 0), (OLD, 91, 1), ({}, 91, 1), (NEW, 91, 0)])
def test_a_follower_whose_release_needs_more_memory_is_reported(release, used, count):
    found = warnings(NEW | {"dataset_bytes": 20, "maxmemory_bytes": 100}, release | {"dataset_bytes": used})
    assert [line[:24] for line in found if "% of" in line] == ["On B, the data takes 91%"] * count


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({}, {"settings_conflict": "x is ignored"}, "On B, x is ignored. See `kvnode config list`."),
        ({"settings_digest": "a"}, {"settings_digest": "b", "settings_overridden": "x,y"}, "changed x, y on B"),
        ({"settings_digest": "a"}, {"settings_digest": "b"}, "Settings differ"),
        ({"settings_digest": "a"}, {"settings_digest": "b", "state": "catching up"}, ""),
        ({"settings_digest": "a"}, {}, ""),
        ({"maxmemory_bytes": 100}, {"maxmemory_bytes": 96}, ""),
        ({"maxmemory_bytes": 100}, {"maxmemory_bytes": 94}, "maxmemory differs"),
        (NEW, OLD, "kvnode upgrade begin"),
        (NEW | {"cluster_version_max": 3}, OLD, "kvnode upgrade finish"),
        (
            NEW | {"cluster_version": 4, "cluster_settings": "cluster_version_max,maxmemory"},
            NEW,
            "kvnode upgrade finish",
        ),
        (NEW | {"cluster_version_max": 2}, NEW, ""),
        (OLD, OLD, ""),
    ],
)
def test_each_problem_with_settings_or_an_upgrade_gets_one_warning(first, second, expected):
    assert [expected in line for line in warnings(first, second)] == ([True] if expected else [])
