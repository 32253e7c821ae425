"""Reading and describing ACL files."""

from __future__ import annotations

import subprocess
import sys
import traceback

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import kvnode.node.commands.table  # noqa: F401 - This adds the session commands to the table.
from kvnode.access.permissions import UNRESTRICTED
from kvnode.access.rules import (
    FILE_BYTES_MAX,
    SELECTORS_MAX,
    AclError,
    describe,
    parse_permissions,
    parse_user,
    parse_users,
)
from kvnode.access.users import hash_password
from tests.support.forms import size

A, B = hash_password(b"a"), hash_password(b"b")
NOTHING = "resetchannels -@all"
CLEAN = "user default off\nuser app on >a ~app:* +@all -@dangerous\n"


def described(data):
    return [describe(user).decode() for user in parse_users(data).values()]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("", f"off {NOTHING}"),
        ("ON >a >b >a", f"on #{A} #{B} {NOTHING}"),
        (f"on >a #{B} <b off", f"off #{A} {NOTHING}"),
        (f">a >b !{A}", f"off #{B} {NOTHING}"),
        (">a NoPass", f"off nopass {NOTHING}"),
        ("nopass >a", f"off #{A} {NOTHING}"),
        ("nopass resetpass", f"off {NOTHING}"),
        ("on nopass ~* &* +@all (+get) reset", f"off {NOTHING}"),
        ("sanitize-payload skip-sanitize-payload alldbs", f"off {NOTHING}"),
        ("~A %r~b %W~c %WR~d %R~e %W~e", f"off ~A %R~b %W~c ~d ~e {NOTHING}"),
        ("~a AllKeys ~*", f"off ~* {NOTHING}"),
        ("%R~* %W~* ~a", f"off ~* {NOTHING}"),
        ("allkeys resetkeys ~a", f"off ~a {NOTHING}"),
        ("&a allchannels", "off &* -@all"),
        ("&* resetchannels &A &b &A", "off resetchannels &A &b -@all"),
        ("+get allcommands -@Dangerous +INFO", "off resetchannels +@all -@dangerous +info"),
        ("+get nocommands +Config|Get +select|0", f"off {NOTHING} +config|get +select|0"),
        ("+get -@read +get", f"off {NOTHING} -@read +get"),
        ("+pfadd -client|pause +debug|sleep +@geo", f"off {NOTHING} +pfadd -client|pause +debug|sleep +@geo"),
        ("(+get ~a) +set ( &b ) ()", f"off {NOTHING} +set (~a {NOTHING} +get) (resetchannels &b -@all) ({NOTHING})"),
        ("(+get) clearselectors (+set)", f"off {NOTHING} ({NOTHING} +set)"),
        ("~a) (~(b +get)", f"off ~a) {NOTHING} (~(b {NOTHING} +get)"),
    ],
)
def test_rules_apply_in_order(rules, expected):
    assert described(f"user u {rules}".encode()) == [f"user u {expected}"]
    assert described(f"user u {expected}".encode()) == [f"user u {expected}"]


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-16"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", "\r").encode(),
        CLEAN.rstrip().encode(),
        CLEAN.replace(" ", " \t ").replace("user", "USER").encode(),
        f"\n  # user x on\n\t\n{CLEAN}\n#\n".encode(),
        b'1) "user default off"\n 2) "user app on >\\x61 ~app:* +@all -@dangerous"\n',
        b"1) user default off\n2) user app on >a ~app:* +@all -@dangerous\n",
    ],
)
def test_a_file_reads_like_its_clean_form(data):
    assert described(data) == described(CLEAN.encode())


def test_a_password_is_taken_literally():
    user = parse_users('user u on >P"ä\\x41#)'.encode())[b"u"]
    assert user.hashes == (hash_password('P"ä\\x41#)'.encode()),)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("user u +@all -flushal", ", word 4: unknown command"),
        ("user u +@all -@dangerus", ", word 4: unknown category"),
        ("user u -config|sett", ", word 3: unknown subcommand"),
        ("user u +function|lode", ", word 3: unknown subcommand"),
        ("user u +config|get|x", ", word 3: a rule cannot name an argument"),
        ("user u -select|1", ", word 3: a first argument can only be allowed"),
        ("user u +select|", ", word 3: unknown command"),
        ("user u +", ", word 3: unknown command"),
        ("user u db=0,1", ", word 3: rules for single databases"),
        ("user u (resetdbs)", ", word 3: rules for single databases"),
        ("user u ~* ~a", ", word 4: a key pattern has no effect"),
        ("user u &* &a", ", word 4: a channel pattern has no effect"),
        ("user u %~a", ", word 3: a key pattern starts with"),
        ("user u %R", ", word 3: a key pattern starts with"),
        ("user u ~" + "a" * 1024, ", word 3: the rule is too long (1025 bytes, the limit is 1024)"),
        ("user u (+get ~a", ", word 4: a selector lacks its closing"),
        ("user u (+get (+set))", ", word 4: selectors cannot be nested"),
        ("user u (+get ~a))", ", word 4: selectors cannot be nested"),
        ("user u (on)", ", word 3: a selector holds only"),
        ("user u on >", ", word 4: the password is empty"),
        ("user u on # the application", ", word 4: a password hash has 64"),
        (f"user u #{A.upper()}", ", word 3: a password hash has 64"),
        ("user u >a <b", ", word 4: the user does not have the password"),
        ('user u ">a b"', ", word 3: an ACL file has no quoting"),
        ('user "default" off', ": an ACL file has no quoting"),
        ("user default\u00a0off", ": there is a NUL, a non-breaking space"),
        ("user u +@all -\0exec", ": there is a NUL"),
        ("user first on", ": this user is already defined on line 1"),
        ("user", ": a line must have the form"),
        ("  -@dangerous", ": a line must have the form"),
    ],
)
def test_an_invalid_line_is_refused(line, message):
    with pytest.raises(AclError) as caught:
        parse_users(f"user first\r\n\r\n{line}\r\n".encode())
    assert str(caught.value).startswith(f"line 3{message}")


@pytest.mark.parametrize(
    "line",
    [
        *[f"user u on >two {marker}s3cret" for marker in ("", "+", "-", "+@", "+get|x|", "%", "#", "!", "<", "(", "'")],
        *("user u on s3cret", "user >s3cret on", "requirepass s3cret", "s3cret", "user s3cret\nuser s3cret"),
        "user u (>s3cret)",
    ],
)
def test_an_error_never_quotes_the_file(line):
    with pytest.raises(AclError) as caught:
        parse_users(line.encode())
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))


def test_the_size_and_the_encoding_are_checked():
    assert parse_users(b"#" * FILE_BYTES_MAX) == {}
    with pytest.raises(AclError, match=f"the limit is {FILE_BYTES_MAX}"):
        parse_users(b"#" * (FILE_BYTES_MAX + 1))
    with pytest.raises(AclError, match="UTF-16"):
        parse_users(CLEAN.encode("utf-16")[:-1])


@pytest.mark.system
def test_the_number_of_users_and_selectors_is_limited():
    data = b"".join(b"user u%d ()\n" % number for number in range(SELECTORS_MAX // 2))
    assert len(parse_users(data)) == SELECTORS_MAX // 2
    for excess in (data + b"user last", b"user u" + b" ()" * 300_000):
        with pytest.raises(AclError, match=f"too many users and selectors, the limit is {SELECTORS_MAX}"):
            parse_users(excess)


def test_equal_permissions_are_shared():
    users = parse_users(b"user a >a ~x +get\nuser b on +GET ~x\nuser default allkeys &* +@all")
    assert users[b"a"].permissions is users[b"b"].permissions
    assert users[b"default"].permissions is UNRESTRICTED
    assert UNRESTRICTED.text == b"~* &* +@all"


def test_one_user_is_parsed_from_words():
    user = parse_user(b"u", [b"on", b">two words", b"%R~a", b"~b", b"&c", b"+get", b"(~d +set)"])
    assert user.hashes == (hash_password(b"two words"),)
    fields = [(each.commands_text, each.keys_text, each.channels_text) for each in user.permissions.selectors]
    assert fields == [(b"-@all +get", b"%R~a ~b", b"&c"), (b"-@all +set", b"~d", b"")]


@pytest.mark.parametrize(
    ("name", "rule"), [(b"", b"on"), (b"a b", b"on"), (b"a\n", b"on"), (b"u", b""), (b"u", b"~a\nuser x on nopass")]
)
def test_words_that_would_change_the_layout_of_a_file_are_refused(name, rule):
    with pytest.raises(AclError, match="must not be empty or contain spaces"):
        parse_user(name, [rule])


@pytest.mark.system
def test_an_incomplete_command_table_is_an_error():
    program = "from kvnode.access.rules import parse_permissions; parse_permissions(b'+@all -client')"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "RuntimeError: the command table is incomplete" in result.stderr


PIECES = [*'()~&%*>#"\\|+- ', " ", " ", " (", ") ", " ~", " &", " %R~", " %W~", " +get", " -@all", " on", " reset", "a"]


@settings(max_examples=size(100, 100, long=400))
@given(st.lists(st.sampled_from(PIECES), max_size=8))
def test_any_line_is_refused_or_round_trips(pieces):
    try:
        user = parse_users(f"user u {''.join(pieces)}".encode())[b"u"]
    except AclError:
        return
    assert described(describe(user)) == [describe(user).decode()]
    assert parse_permissions(user.permissions.text).text == user.permissions.text
