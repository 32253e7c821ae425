"""The ACL categories of commands, compared with those of Redis 7.0."""

from __future__ import annotations

from functools import partial

import pytest

from kvnode.access.categories import CATEGORIES, OTHER_REDIS_COMMANDS, categories_of
from kvnode.node.commands.table import COMMANDS
from kvnode.store.execution.spec import declare

SPECS = {spec.name.lower(): spec for command in COMMANDS for spec in (command, *command.subcommands)}
DISCOVERY = ("ckquorum", "get-master-addr-by-name", "master", "masters", "myid", "replicas", "sentinels", "slaves")
RELATIVES = {
    "client|members": "client|setname",
    "client|no-touch": "client|setname",
    "client|replyseq": "client|reply",
    "client|setinfo": "client|setname",
    "cluster|myshardid": "cluster|myid",
    "debug|digest": "debug",
    "debug|help": "debug",
    "delex": "getdel",
    "delifeq": "getdel",
    **dict.fromkeys(("hexpire", "hexpireat", "hpexpire", "hpexpireat", "hpersist"), "hset"),
    **dict.fromkeys(("hgetdel", "hgetex", "hsetex"), "hset"),
    **dict.fromkeys(("hexpiretime", "hpexpiretime", "hpttl", "httl"), "hget"),
    "member": "config",
    "config|clusterset": "config|set",
    "config|clusterunset": "config|set",
    "config|cachekeys": "config|get",
    "config|origins": "config|get",
    "upgrade": "failover",
    "usage": "info",
    "acl|import": "acl|setuser",
    "acl|oldlogins": "acl|users",
    "acl|origins": "acl|users",
    "member|add": "failover",
    "member|help": "config|help",
    "member|remove": "failover",
    "member|replace": "failover",
    "range": "scan",
    "backup": "sync",
    "relay": "failover",
    "sentinel": "config",
    "sentinel|failover": "failover",
    "sentinel|help": "config|help",
    **{f"sentinel|{name}": "client|id" for name in DISCOVERY},
    "upd": "set",
    "waitaof": "wait",
}
"""For each command that Redis 7.0 lacks, the Redis command whose categories it has. A new command must be added."""


def command_names(server):
    return sorted(row[0].decode() for command in server.ask("COMMAND") for row in (command, *command[9]))


def categories_in_redis(server, name):
    (row,) = server.ask("COMMAND", "INFO", name)
    return [category.decode().lstrip("@") for category in row[6]]


def test_categories_equal_those_of_redis(redis):
    assert [name.decode() for name in redis.ask("ACL", "CAT")] == list(CATEGORIES)
    redis_categories = {
        name: set(redis.observe(name, partial(categories_in_redis, name=name)))
        for name in redis.observe("COMMAND", command_names)
    }
    expected = {name: redis_categories.get(RELATIVES.get(name, name)) for name in SPECS}
    expected["changes"] = redis_categories["xread"] - {"stream", "blocking"} | {"dangerous"}
    assert {name: categories_of(spec) for name, spec in SPECS.items()} == expected


def test_every_command_of_redis_is_known(redis):
    assert set(redis.observe("COMMAND", command_names)) - SPECS.keys() - OTHER_REDIS_COMMANDS == set()


def test_other_commands_are_not_in_the_table():
    assert OTHER_REDIS_COMMANDS.isdisjoint(SPECS)


def test_an_application_may_find_the_leader_but_not_replace_it():
    for name in DISCOVERY:
        assert categories_of(SPECS[f"sentinel|{name}"]) == {"connection", "slow"}
    assert categories_of(SPECS["sentinel|failover"]) == {"admin", "dangerous", "slow"}


@pytest.mark.parametrize("group", ["server", "sentinel", "cluster", "new"])
def test_a_new_server_command_is_administrative(group):
    assert categories_of(declare("NEW", "session", "", group=group)) == {"admin", "dangerous", "slow"}
