"""Compares the loading of libraries and the environment of functions with Redis."""

import pytest

from tests.support.leader import words
from tests.support.small_cluster import led_by

HEADER, REGISTER, CALLBACK = "#!lua name=lib\n", "redis.register_function", "function() return 1 end"
VALID = f"{REGISTER}('f', {CALLBACK})"
HEADERS = [
    *("", "#!", "#!lua", "#! lua name=a", "#!js name=a", "#!LUA NAME=a", "#!lua name=a name=b", "#!lua name=a x=1"),
    *("#!lua name=", "#!js name=a-b", '#!lua name="a"', '#!lua name="a', "#!lua  name=a \r", "#!lua name=é"),
]
ARGUMENTS = ["", "1, 2, 3", "'f'", "'f', 1", *(f"{name}, {CALLBACK}" for name in ("{}", "1", "'a-b'", "''"))]
OPTIONS = [
    *("", "1", "[true]=1", "x=1", "function_name={}", "function_name='f'", "callback=1", "description={}", "flags=1"),
    *("flags={'x'}", "flags={{}}"),
    f"FUNCTION_NAME='f', callback={CALLBACK}, description=3, flags={{'no-cluster', 'NO-WRITES', 'allow-oom'}}",
]
TOP_LEVEL = [
    *("", "x x", "error('x')", "x = 1", "redis.x = 1", "redis.call('ping')", "local a = math", "local a = KEYS"),
    *(f"{code} {VALID}" for code in (VALID, "redis.log(0, redis.REDIS_VERSION)", "local a = ('x'):upper()")),
    f"local register = {REGISTER} register('f', function() register('g', {CALLBACK}) end)",
    f"local n = 0 {REGISTER}('f', function() n = n + 1 return n end)",
    *(f"{REGISTER}({each})" for each in ARGUMENTS),
    *(f"{REGISTER}{{{each}}}" for each in OPTIONS),
]
BODIES = [
    *("return {...}", "return KEYS", "x = 1", "error('x')", "\nreturn redis.call('nope')", "redis.call('incr')"),
    *("redis.register_function()", "redis.call('fcall', 'f', 0)", "redis.call('function', 'list')"),
    *("local a = string.rep()", "return cjson.encode({...})", "redis.setresp(3) return redis.call('hgetall', 'h')"),
    *(f"return redis.acl_check_cmd({each})" for each in ("", "{}", "'get', 1", "'get'", "'nope'", "'config', 'x'")),
    *(f"redis.log({each})" for each in ("'0', 1, nil, {}", "0.5, ''", "{}, ''", "4, ''")),
]
REQUESTS = """
FCALL x x; FCALL f x; FCALL f -1; FCALL f 1; FCALL_RO f 0; FUNCTION LOAD x y; FUNCTION LOAD REPLACE; FUNCTION LIST x;
FUNCTION LIST LIBRARYNAME; FUNCTION LIST WITHCODE WITHCODE; FUNCTION LIST LIBRARYNAME L* WITHCODE; FUNCTION DELETE LIB;
FUNCTION KILL; SCRIPT KILL; FUNCTION FLUSH x; FUNCTION FLUSH a b; FUNCTION RESTORE x; FUNCTION RESTORE x y;
FUNCTION RESTORE x y z; FLUSHALL; SCRIPT FLUSH; FUNCTION STATS; FUNCTION DELETE lib; FUNCTION STATS; FCALL f 0
"""


@pytest.fixture
def compare(redis):
    """Return a function that sends a request to a follower and to Redis in RESP3, and compares the replies' bytes."""
    cluster, received = led_by("A"), []
    client = cluster.client("B")
    client.ask("HELLO 3")
    client.receive = received.append
    redis.prepare("HELLO", 3)
    redis.prepare("FUNCTION", "FLUSH")

    def run(*args):
        received.clear()
        client.send(words(*args))
        cluster.settle()
        assert b"".join(received) == redis.run(*args), args
        return not received[0].startswith(b"-")

    return run


def test_libraries_load_as_in_redis(compare):
    for source in ("#!lua name=a", *(f"{line}\n{VALID}" for line in HEADERS), *(HEADER + code for code in TOP_LEVEL)):
        if compare("FUNCTION", "LOAD", source):
            for request in ("FUNCTION LIST", "FCALL f 0", "FCALL f 0", "FUNCTION FLUSH"):
                compare(*request.split())


def test_functions_run_as_in_redis(compare):
    for body in BODIES:
        assert compare("FUNCTION", "LOAD", "REPLACE", f"{HEADER}{REGISTER}('f', function(...) {body} end)")
        compare("FCALL", "F", 1, "key", "a", "b")
    compare("EVAL", "local a = string.rep(KEYS[1])", 1, "key")


def test_requests_are_checked_as_in_redis(compare):
    for source in (HEADER + VALID, HEADER + VALID, f"#!lua name=LIB\n{REGISTER}('F', {CALLBACK})"):
        compare("FUNCTION", "LOAD", source)
    for request in REQUESTS.split(";"):
        compare(*request.split())
