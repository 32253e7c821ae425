"""Tests for the ACL subcommands. The expected texts are those of Redis 7.0."""

from __future__ import annotations

import random
import re

import pytest

from kvnode.access.categories import CATEGORIES
from kvnode.access.rules import AclError, parse_users
from kvnode.access.users import OPEN, Users, hash_password
from kvnode.node.commands.acl import USERS_AT_ONCE
from tests.support.small_cluster import Client, led_by

HASH = hash_password(b"secret").encode()
FILE = b"""
user app on >secret ~app:* %R~shared:* &news +@all -@dangerous (~other:* +get)
user idle off
"""


def connect(file: bytes = FILE) -> Client:
    cluster = led_by("A", "A")
    cluster.hosts["A"].access.users = Users(OPEN.by_name | parse_users(file))
    return cluster.client("A")


def fields(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def test_users_are_listed_by_name_in_a_form_that_loads_again() -> None:
    client = connect()
    assert client.ask("ACL USERS") == [b"app", b"default", b"idle"]
    lines = client.ask("ACL LIST")
    assert lines == [
        b"user app on #%b ~app:* %%R~shared:* resetchannels &news +@all -@dangerous " % HASH
        + b"(~other:* resetchannels -@all +get)",
        b"user default on nopass ~* &* +@all",
        b"user idle off resetchannels -@all",
    ]
    assert connect(b"\n".join(lines)).ask("ACL LIST") == lines


def test_getuser() -> None:
    client = connect()
    assert fields(client.ask("ACL GETUSER app")) == {
        b"flags": [b"on"],
        b"passwords": [HASH],
        b"commands": b"+@all -@dangerous",
        b"keys": b"~app:* %R~shared:*",
        b"channels": b"&news",
        b"selectors": [[b"commands", b"-@all +get", b"keys", b"~other:*", b"channels", b""]],
    }
    assert fields(client.ask("ACL GETUSER default"))[b"flags"] == [b"on", b"nopass"]
    assert fields(client.ask("ACL GETUSER idle"))[b"flags"] == [b"off"]
    assert client.ask("ACL GETUSER APP") is None


def test_many_users_are_listed_in_slices_from_one_version_of_the_file() -> None:
    count = 10 * USERS_AT_ONCE
    client = connect(b"".join(b"user u%d\n" % number for number in range(count)))
    client.send("ACL LIST")
    client.host.turn()
    assert client.replies == []
    client.host.access.users = OPEN
    client.host.cluster.settle()
    assert len(client.replies[0]) == count + 1


def test_cat() -> None:
    client = connect()
    assert client.ask("ACL CAT") == [name.encode() for name in CATEGORIES]
    assert client.ask("ACL CAT Transaction") == [b"discard", b"exec", b"multi", b"unwatch", b"watch"]
    assert b"config|set" in client.ask("ACL CAT admin")
    assert client.ask("ACL CAT hyperloglog") == [b"pfadd", b"pfcount", b"pfmerge"]


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("DRYRUN app SET app:1 v", b"OK"),
        ("DRYRUN app get other:1", b"OK"),
        ("DRYRUN idle AUTH x", b"OK"),
        ("DRYRUN app SET shared:1 v", b"This user has no permissions to access the 'shared:1' key"),
        ("DRYRUN app PUBLISH sports x", b"This user has no permissions to access the 'sports' channel"),
        ("DRYRUN app CONFIG SET a b", b"This user has no permissions to run the 'config|set' command"),
        ("DRYRUN nobody GET a", "-ERR User 'nobody' not found"),
        ("DRYRUN app NOPE secret", "-ERR Command 'NOPE' not found"),
        ("DRYRUN app config nope", "-ERR Command 'config' not found"),
        ("DRYRUN app config|get a", "-ERR Command 'config|get' not found"),
        ("DRYRUN app \0EXEC a b", "-ERR Command ' EXEC' not found"),
        ("DRYRUN app GET", "-ERR wrong number of arguments for 'get' command"),
        ("DRYRUN app CONFIG", "-ERR wrong number of arguments for 'config' command"),
        ("CAT all", "-ERR Unknown category 'all'"),
        ("CAT a b", "-ERR unknown subcommand or wrong number of arguments for 'CAT'. Try ACL HELP."),
        ("LOG x", "-ERR value is not an integer or out of range"),
        ("LOG 9223372036854775807", []),
        ("GENPASS x", "-ERR value is not an integer or out of range"),
    ],
)
def test_replies_without_effects(request_, reply) -> None:
    client = connect()
    assert client.ask(f"ACL {request_}") == reply
    assert (client.ask("DBSIZE"), client.ask("ACL LOG")) == (0, [])


def test_log_shows_the_newest_denial_first() -> None:
    admin = connect()
    app = admin.host.cluster.client("A")
    for request in ("AUTH app wrong", "AUTH app secret", "FLUSHALL", "FLUSHALL", *(f"GET k{n}" for n in range(9))):
        app.ask(request)
    admin.host.cluster.run(1500)
    assert [len(admin.ask(f"ACL LOG {count}")) for count in ("", 0, -1, 2, 99)] == [10, 0, 0, 2, 11]
    newest, *_, flushall, auth = map(fields, admin.ask("ACL LOG 99"))
    assert b" user=app " in newest.pop(b"client-info")
    assert newest.pop(b"timestamp-created") == newest.pop(b"timestamp-last-updated")
    assert newest == {
        b"count": 1,
        b"reason": b"key",
        b"context": b"toplevel",
        b"object": b"k8",
        b"username": b"app",
        b"age-seconds": b"1.5",
        b"entry-id": 10,
    }
    assert (flushall[b"count"], flushall[b"object"], auth[b"reason"]) == (2, b"flushall", b"auth")
    assert (admin.ask("ACL LOG reset"), admin.ask("ACL LOG")) == (b"OK", [])


@pytest.mark.parametrize(
    ("requests", "name"),
    [
        (["FLUSHALL"], b"flushall"),
        (["GET secret"], b"get"),
        (["CONFIG SET timeout 1"], b"config|set"),
        (["PUBLISH secret 1"], b"publish"),
        (["MULTI", "GET secret"], b"get"),
        (["AUTH app wrong"], b"auth"),
        (["HELLO 2 AUTH app wrong"], b"hello"),
        (["EVAL redis.call('get','secret') 0"], b"get"),
    ],
)
def test_log_names_the_refused_command_in_the_client_info(requests: list[str], name: bytes) -> None:
    admin = connect()
    app = admin.host.cluster.client("A")
    for request in ("AUTH app secret", "PING", *requests):
        app.ask(request.encode().split())
    (entry,) = map(fields, admin.ask("ACL LOG"))
    assert b" cmd=%b " % name in entry[b"client-info"]


def test_genpass_does_not_repeat_on_nodes_with_the_same_seed() -> None:
    passwords = set()
    state = random.getstate()
    for _ in range(2):
        random.setstate(state)
        passwords.add(connect().ask("ACL GENPASS"))
    assert len(passwords) == 2
    assert all(re.fullmatch(rb"[0-9a-f]{64}", password) for password in passwords)


def test_genpass_rounds_bits_up_to_hex_digits() -> None:
    client = connect()
    assert [len(client.ask(f"ACL GENPASS {bits}")) for bits in (1, 4, 5, 4096)] == [1, 1, 2, 1024]
    for bits in (-1, 0, 4097):
        assert client.ask(f"ACL GENPASS {bits}").endswith("a positive number up to 4096")


def test_a_failed_load_is_one_line_whatever_the_path() -> None:
    def fail() -> None:
        raise AclError("cannot read the ACL file a\r\n\udcff")

    client = connect()
    client.host.access.reload_users = fail
    assert re.fullmatch(
        r"-ERR cannot read the ACL file a.+ The previous users stay in effect\.", client.ask("ACL LOAD")
    )


def test_a_mistyped_change_repeats_no_password() -> None:
    client = connect()
    for request in ("SAVE >hunter2", "SETUSR app >hunter2", "SETUSER >hunter2", "SETUSER new" + " >hunter2" * 9000):
        assert re.fullmatch("-ERR (?!.*hunter2).*", client.ask(f"ACL {request}"))
    assert client.ask("SLOWLOG GET") == []


@pytest.mark.parametrize("request_", ["LIST", "GETUSER app", "GENPASS", "LOG", "LOAD", "USERS", "SETUSER a >secret"])
def test_secrets_cannot_travel_with_a_transaction(request_) -> None:
    client = connect()
    replies = [client.ask(each) for each in ("MULTI", "SET a b", f"ACL {request_}", "EXEC")]
    assert replies[2] == f"-ERR ACL {request_.split()[0]} is not allowed inside a transaction"
    assert replies[3].startswith("-EXECABORT")
