"""Tests which security warnings `kvnode status` derives from the members' INFO fields."""

from __future__ import annotations

import pytest

from kvnode.diagnosis.security import DAY_S, security_warnings
from tests.support.cli.views import view_of

NOW_S = 1_800_000_000
OPEN = {"acl_users": 1, "default_user": "open", "anonymous_clients": 2, "members": "A=127.0.0.1:1,B=localhost:2"}
SECURED = OPEN | {"default_user": "off", "tls": 1, "tls_clients": "required", "tls_peers": "required"}


def warnings(*members):
    return security_warnings(view_of({"node": id} | each for id, each in zip("ABC", members, strict=False)), NOW_S)


def test_an_open_loopback_cluster_an_old_release_and_a_secured_cluster_get_no_warning():
    assert warnings(OPEN, OPEN, {}) == warnings({"members": "A=a:1"}) == warnings(SECURED, SECURED) == []


def test_an_open_cluster_beyond_loopback_is_reported():
    assert warnings(OPEN | {"members": "A=127.0.0.1:1/10.0.0.1:2"}, {}) == [
        "The release supports neither TLS nor users: B.",
        "No certificate, so both ports are plain: A.",
        "The default user needs no password: A (2 anonymous clients)."
        ' Follow "Secure a running cluster" in docs/reference/TLS.md.',
    ]


def test_a_password_without_tls_leaves_the_peer_port_open():
    assert "peer port is open: A." in warnings(OPEN | {"default_user": "password"})[-1]


def test_required_client_certificates_protect_an_open_default_user():
    assert warnings(SECURED | {"default_user": "open", "tls_client_certificates": "required"}) == []


@pytest.mark.parametrize(
    ("left_s", "expected"),
    [
        (30 * DAY_S + 1, []),
        (30 * DAY_S, ["The CA at A, B expires in 30 days (2027-02-14T08:00Z)."]),
        (60, ["The CA at A, B expires within a day (2027-01-15T08:01Z)."]),
        (-60, ["The CA at A, B has expired (2027-01-15T07:59Z)."]),
    ],
)
def test_the_warning_begins_30_days_before_expiry(left_s, expected):
    member = SECURED | {"tls_ca_expires": NOW_S + left_s}
    assert warnings(member, member) == [f"{line} Replace it as docs/reference/TLS.md describes." for line in expected]
