"""Checking requests against permissions."""

from __future__ import annotations

from random import Random

import pytest

from kvnode.access.patterns import REQUEST_STEPS_MAX, STEPS_MAX, PatternSet
from kvnode.access.permissions import UNRESTRICTED
from kvnode.access.rules import parse_permissions
from kvnode.node.commands.table import COMMANDS
from kvnode.reply import CommandError
from kvnode.store.command_table import resolve
from kvnode.store.glob import matcher
from tests.support.access.random_rules import random_request, random_rules
from tests.support.forms import size

TYPICAL = b"~app:* ~cache:* +@all -@dangerous"


def outcome(rules, request):
    args = request.encode().split()
    permissions = parse_permissions(rules.encode())
    denial = permissions.check(resolve(args), args)
    assert denial is None or not permissions.allows_quickly(args)
    return "allowed" if denial is None else f"{denial.reason} {denial.name.decode()}"


@pytest.mark.parametrize(
    ("rules", "request_text", "expected"),
    [
        ("", "PING", "command ping"),
        *[("", request, "allowed") for request in ("AUTH a", "HELLO 3", "RESET", "QUIT")],
        ("~* +@all -@read +get", "GET a", "allowed"),
        ("+client -client|kill", "CLIENT KILL a", "command client|kill"),
        ("-client|kill +client", "CLIENT KILL a", "allowed"),
        ("+select|0", "SELECT 0", "allowed"),
        ("+select|0", "SELECT 1", "command select"),
        ("+select|0 -@connection", "SELECT 0", "command select"),
        ("+@all -cluster|nodes", "CLUSTER Nodes", "command cluster|nodes"),
        ("+@all -cluster|nodes", "CLUSTER INFO", "allowed"),
        ("~a* +@all", "GET A", "key A"),
        ("%R~a +@all", "SET a 1", "key a"),
        ("%W~a +@all", "SET a 1", "allowed"),
        ("%W~a +@all", "SET a 1 GET", "key a"),
        ("%W~a +@all", "EXISTS a", "allowed"),
        ("%R~a +@all", "DEL a", "key a"),
        ("%R~a %W~b +@all", "COPY a b", "allowed"),
        ("%R~a %W~b +@all", "COPY a a", "key a"),
        ("+get ~a (+set ~b)", "GET b", "key b"),
        ("+get ~a (+set ~b)", "SET b 1", "allowed"),
        ("+mget ~a (+mget ~b)", "MGET a b", "key b"),
        ("&a* +@all", "SUBSCRIBE a1 b1", "channel b1"),
        ("&a* +@all", "PSUBSCRIBE a*", "allowed"),
        ("+@all", "UNSUBSCRIBE a", "allowed"),
        ("(+publish &a)", "PUBLISH b 1", "channel b"),
    ],
)
def test_check(rules, request_text, expected):
    assert outcome(rules, request_text) == expected


def test_the_last_rule_wins_when_a_name_is_repeated():
    assert outcome("~* -get +@read -get", "GET a") == "command get"


def test_one_pattern_must_grant_all_of_the_access():
    assert outcome("%R~a* %W~*b +@all", "INCR ab") == "key ab"
    assert outcome("%R~a* %W~a* +@all", "INCR ab") == "allowed"


def test_a_command_that_names_no_key_needs_the_pattern_star():
    assert outcome("~? ~a* +@all", "KEYS a*") == "key *"
    assert outcome("~a* +@all", "SORT a BY a*") == "key *"
    assert outcome("%R~* +@all", "FLUSHALL") == "key *"
    assert outcome("%R~* +@all", "SCAN 0") == "allowed"


def test_a_subscribed_pattern_must_be_granted_literally():
    assert outcome("&news? +@all", "PSUBSCRIBE news*") == "channel news*"


def test_every_key_of_a_list_is_checked():
    assert outcome("~a +@all", "DEL a b") == "key b"


def test_only_a_user_without_any_restriction_is_unrestricted():
    for rules in (b"~* &* +@all", b"%R~* %W~* &* +@all -get +get", b"(~* &* +@all)"):
        assert parse_permissions(rules).is_unrestricted
    for rules in (b"", b"~* +@all", b"%R~* &* +@all", b"~* &* +@all -get", b"~* &* +@read", b"~* +@all (&* +@all)"):
        assert not parse_permissions(rules).is_unrestricted


@pytest.mark.parametrize(
    "name",
    [
        "GET",
        "set",
        "Incr",
        "HSET",
        "hGeT",
        "LPUSH",
        "RPOP",
        "SADD",
        "ZADD",
        "XADD",
        "EXPIRE",
        "DEL",
        "EXISTS",
        "UNLINK",
    ],
)
def test_common_commands_take_the_hot_path(name):
    permissions = parse_permissions(TYPICAL)
    for _ in range(2):
        assert permissions.allows_quickly([name.encode(), b"cache:1"])
        assert not permissions.allows_quickly([name.encode(), b"other:1"])


@pytest.mark.parametrize("name", [b"AUTH", b"hello", b"RESET", b"\0EXEC", b"\0WATCH", b"", b"memory|usage", b"x" * 99])
def test_the_hot_path_leaves_special_names_to_the_gate(name):
    for count in range(4):
        assert not UNRESTRICTED.allows_quickly([name, *[b"a"] * count])


def test_the_spelling_of_names_does_not_grow_the_table():
    permissions = parse_permissions(TYPICAL)
    random = Random(0)
    for number in range(500):
        name = bytes([random.choice((letter, letter ^ 0x20)) for letter in b"HINCRBYFLOAT"])
        assert permissions.allows_quickly([name, b"app:1"])
        assert not permissions.allows_quickly([b"unknown%d" % number, b"app:1"])
    stored = []
    for shortcut in permissions._shortcuts:
        while shortcut is not None:
            stored.append(shortcut.name)
            shortcut = shortcut.next
    assert sorted(stored) in ([b"HINCRBYFLOAT"], [b"HINCRBYFLOAT", b"hincrbyfloat"])


def test_the_hot_path_never_allows_what_check_denies():
    random = Random(1)
    allowed = 0
    for _ in range(size(30, 30, long=150)):
        permissions = parse_permissions(b" ".join(random_rules(random)))
        for spec in COMMANDS:
            args = random_request(random, spec)
            if permissions.allows_quickly(args):
                try:
                    resolved = resolve(args)
                except CommandError:
                    continue
                assert permissions.check(resolved, args) is None, (permissions.text, args)
                allowed += 1
    assert allowed > size(200, 200, long=1000)


def test_a_pattern_set_matches_like_its_globs():
    random = Random(2)
    for _ in range(200):
        endings = random.choices([b"*", b"*", b"*", b"", b"?", b"**", b"[ab]*", b"\\*", b"*a"], k=random.randrange(40))
        patterns = [bytes(random.choices(b"abcd", k=random.randint(1, 4))) + ending for ending in endings]
        globs, pattern_set = [*map(matcher, patterns)], PatternSet(patterns)
        for _ in range(20):
            name = bytes(random.choices(b"abcd*", k=random.randrange(6)))
            assert pattern_set.matches(name) == any(glob(name) for glob in globs), (patterns, name)


def test_a_name_that_could_take_too_long_to_match_is_denied():
    assert PatternSet([b"*a"]).matches(b"a" * (STEPS_MAX // 2))
    assert not PatternSet([b"*a"]).matches(b"a" * (STEPS_MAX // 2 + 1))
    assert PatternSet([b"a*"]).matches(b"a" * STEPS_MAX)


def test_a_request_that_is_too_large_to_check_gets_its_own_error():
    permissions = parse_permissions(b"~*a +@all")
    for keys, text in (([b"a" * (STEPS_MAX // 2)] * 100, "too many keys"), ([b"b"], "no permissions")):
        args = [b"EXISTS", *keys]
        assert text in permissions.check(resolve(args), args).error()


def test_the_matching_of_a_whole_request_is_bounded():
    name = b"a" * (STEPS_MAX // 2)
    assert 0 < PatternSet([b"*a"]).first_mismatch([name] * 100) <= REQUEST_STEPS_MAX // STEPS_MAX
    assert PatternSet([b"*a", b"a*"]).first_mismatch([name] * 100) == -1
