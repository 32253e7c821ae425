"""USAGE shows a name only to a user who may read its key."""

import re

import pytest

from tests.support.node.secured import log_in, secured
from tests.support.node.usage import ask_usage


@pytest.mark.parametrize(
    ("rules", "secrets"),
    [
        ("~* &* +@all", "FAR GROUP JOBS LOG LONG RANKED STREAM TOKEN"),
        ("%R~* +@read +select", "FAR GROUP JOBS LOG RANKED STREAM TOKEN"),
        ("~shop* +@all", "FAR TOKEN"),
        ("~shop* +@all -select", "TOKEN"),
        ("~* +@list", "JOBS LOG"),
        ("~shop* +get (~* +lpush)", "TOKEN"),
        ("%W~* +@all", ""),
        ("~* +info", ""),
    ],
)
def test_usage_names_only_what_the_user_may_read(rules, secrets):
    cluster = secured(f"user owner on >owner-pw ~* +@all\nuser viewer on >viewer-pw {rules} +usage\n".encode())
    owner = log_in(cluster, "A", "owner")
    owner.send("SET shopTOKEN:1 v", "RPUSH rq:queue:JOBS a", "ZADD huey.redis.RANKED 1 a", f"SET LONG{'g' * 2000} v")
    owner.send(f"RPUSH LOG {' line' * 10}")
    owner.send("XGROUP CREATE STREAM GROUP 0 MKSTREAM", "SELECT 1", "SET shopFAR:1 v")
    cluster.run(100)
    report = ask_usage(log_in(cluster, "B", "viewer"))
    assert sorted(set(re.findall("[A-Z]{3,}", str(report)))) == secrets.split()
    assert (len(report["largest_keys"]), len(report["queues"]), len(report["possible_queues"])) == (7, 3, 1)
