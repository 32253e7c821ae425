"""Compares permissions with those of redis-server 7.0.

The intended differences are left out: commands that only kvnode has, commands that need access to all keys, and those
in DIFFERENT. The order of the rules in ACL LIST also differs, so descriptions are compared by their effect.
"""

from __future__ import annotations

import re
from random import Random

import pytest

from kvnode.access.permissions import CHANGES_USERS
from kvnode.access.rules import AclError, describe, parse_user, parse_users
from kvnode.access.targets import NO_ACCESS, all_keys_access
from kvnode.node.commands.table import COMMANDS
from kvnode.store.command_table import resolve
from tests.support.access.random_rules import random_request, random_rules

DIFFERENT = {
    *("XREADGROUP", "XCLAIM", "XAUTOCLAIM"),  # They need more access to their keys here.
    *("CLUSTER", "DEBUG", "SENTINEL"),  # Their subcommands differ.
    "PFMERGE",  # Redis 7.0 does not check the destination of a request without sources.
}
WITH_KEY_SYNTAX = [
    *(
        "EVAL x 2 a b1",
        "EVAL_RO x 1 ab",
        "LMPOP 2 a b LEFT",
        "BLMPOP 0 2 b a LEFT",
        "ZMPOP 1 a MIN",
        "SINTERCARD 2 a b",
    ),
    *("ZUNION 2 ab b", "ZINTERSTORE a 2 b ab", "XREAD STREAMS a b 0 0", "SORT a STORE b", "SORT_RO a", "SET a 1 GET"),
    *("PFMERGE a b", "GEORADIUS a 0 0 1 m", "GEORADIUS a 0 0 1 m STORE b", "GEORADIUSBYMEMBER b x 1 m STOREDIST a"),
    *("BITFIELD a GET u8 0", "BITFIELD a SET u8 0 1", "SELECT 0", "SELECT 1", "GET a", "DEL a", "PSUBSCRIBE a* b*"),
]


def dry_run(permissions, args):
    denial = permissions.check(resolve(args), args)
    if denial is None:
        return b"OK"
    verb = b"run" if denial.reason == "command" else b"access"
    return b"This user has no permissions to %b the '%b' %b" % (verb, denial.name, denial.reason.encode())


def random_requests(random):
    """Random arguments do not make valid key counts or options, so those commands come from WITH_KEY_SYNTAX."""
    simple = [spec for spec in COMMANDS if spec.more_keys is None and spec.name not in DIFFERENT]
    requests = [random_request(random, spec) for spec in simple if not spec.name.startswith(("EVAL", "BITFIELD"))]
    requests = [args for args in requests if all_keys_access(resolve(args), args) == NO_ACCESS]
    requests = [args for args in requests if resolve(args).name not in CHANGES_USERS]  # They need all rights here.
    return random.sample(requests, 80) + [request.encode().split() for request in WITH_KEY_SYNTAX]


@pytest.mark.system
def test_random_rules_allow_what_they_allow_in_redis(live_redis):
    random = Random(0)
    outcomes = []
    for _ in range(100):
        rules = random_rules(random)
        live_redis.prepare("ACL", "SETUSER", "u", "reset", *rules)
        permissions = parse_user(b"u", rules).permissions
        # If `%R~*` and `%W~*` add up, Redis lists further patterns after `~*`, which neither it nor kvnode reads.
        lines = re.sub(rb"(?<=[ (])~\*( %?[RW]?~\S+)+", b"~*", b"\n".join(live_redis.ask("ACL", "LIST")))
        listed = parse_users(lines)[b"u"].permissions
        requests = random_requests(random)
        for args in requests:
            expected = live_redis.ask("ACL", "DRYRUN", "u", *args)
            if isinstance(expected, str):  # Redis lacks the command or this number of arguments.
                continue
            assert dry_run(permissions, args) == expected, (rules, args)
            assert dry_run(listed, args) == expected, (listed.text, args)
            outcomes.append(expected.split()[-1])
    assert all(outcomes.count(each) > 30 for each in (b"OK", b"command", b"key", b"channel"))


@pytest.mark.system
def test_redis_reads_our_description(live_redis):
    random = Random(1)
    for _ in range(50):
        line = describe(parse_user(b"u", [b"on", b">a", *random_rules(random)]))
        root, *selectors = line.split(b" (")
        rules = [*root.split()[2:], *[b"(" + selector for selector in selectors]]
        assert live_redis.ask("ACL", "SETUSER", "u", "reset", *rules) == b"OK"


def test_every_command_of_redis_may_be_named(redis):
    names = redis.observe("COMMAND LIST", lambda server: sorted(server.ask("COMMAND", "LIST")))
    rules = [b"-" + name for name in names]
    assert parse_user(b"u", rules).permissions.text.split()[2:] == rules


@pytest.mark.parametrize(
    "rules",
    [
        *("~* ~a", "&* &a", "%X~a", "+nosuch", "+@nosuch", "-select|0", "+config|nosuch", "+config|get|a", "+get|"),
        *("<a", "#abc", "(on)", "(+get", "((+get))", "(clearselectors)", "(reset)", "everything"),
    ],
)
def test_what_redis_refuses_is_refused(redis, rules):
    assert redis.run("ACL", "SETUSER", "u", "reset", *rules.split()).startswith(b"-ERR")
    with pytest.raises(AclError):
        parse_user(b"u", rules.encode().split())
