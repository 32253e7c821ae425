"""No script crashes or stalls a node. These cases run in a real node, whose watchdog turns a stall into an exit."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import redis

from tests.cluster.conftest import Lasting, started
from tests.cluster.harness import Cluster

TIME = "script_time_max_ms"
MEMORY = "script_memory_bytes_max"
SYNTAX = "Error compiling"

# Name -> the source, and part of the expected error.
FAILING = {
    "unpack_wraps": ("return unpack({1,2,3}, 2^32, 2^31-1)", "too many results"),
    "rep_wraps": ("while true do string.rep('', -2^31-1) end", TIME),
    "unclosed_quotes": ("... " + '"\\' * 100_000, SYNTAX),
    "unclosed_brackets": ("... " + "[=[" * 80_000, SYNTAX),
    "unclosed_functions": ("... " + "function " * 28_000, SYNTAX),
    "comment_ends_at_cr": ("--\rlocal function f(a, b, c, d, ...) end", "named parameters"),
    "many_returns": ("--" + "return " * 36_000 + "\nreturn redis.call('nosuch')", "Unknown Redis command"),
    "slow_compile": ("local a return a" + " or a" * 52_000, "compiling took more than"),
    "slow_loadstring": ("loadstring('local a return a' .. (' or a'):rep(2e5))", TIME),
    "error_loops": ("error({err = setmetatable({}, {__tostring = function() while true do end end})})", "unknown"),
    "error_is_table": ("error({err = setmetatable({}, {__tostring = function() return {} end})})", "unknown"),
    "unbalanced": ("return string.find(('('):rep(1e6), '%b()')", TIME),
    "gmatch_caret": ("for _ in string.gmatch(('^'):rep(3e5), '^.*b') do end", TIME),
    "empty_references": ("return string.gsub(('a'):rep(2e5), '(b?)', ('%1'):rep(1e5))", TIME),
    "native_index": (
        "local t = setmetatable({('x'):rep(7000):byte(1, -1)}, {__index = table.maxn}); ('a'):rep(1e6):gsub('.', t)",
        TIME,
    ),
    "coroutine_tree": (
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
        TIME,
    ),
    "long_comparisons": (
        "local s = ('\\0'):rep(5e4) s = s..s..s..s..s..s..s..s..s..s s = s..s..s..s..s..s..s "
        + "if s < s then end " * 2_000,
        TIME,
    ),
    "copied_arguments": (
        "local t, s = {}, ('x'):rep(1e6) for i = 1, 200 do t[i] = s end return struct.pack('b', unpack(t))",
        MEMORY,
    ),
}


@pytest.fixture(scope="module")
def lasting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lasting]:
    lasting = Lasting(lambda: Cluster(tmp_path_factory.mktemp("scripts"), "A"))
    yield lasting
    lasting.close()


@pytest.fixture
def client(lasting: Lasting, request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    with lasting.lent(request) as cluster:
        yield cluster.client("A", protocol=2, socket_timeout=40)


@pytest.mark.parametrize("name", FAILING)
def test_the_script_fails_and_the_node_keeps_serving(client: redis.Redis, name: str) -> None:
    source, error = FAILING[name]
    with pytest.raises(redis.ResponseError, match=error):
        client.eval(source, 0)
    assert client.eval("return 1", 0) == 1


def test_a_table_as_a_map_key_is_converted_without_its_metamethods(client: redis.Redis) -> None:
    source = "return {map = {[setmetatable({1}, {__tostring = function() return {} end})] = 2}}"
    assert client.eval(source, 0) == [[1], 2]


def test_a_collection_during_a_command_on_a_nearly_full_stack(client: redis.Redis) -> None:
    """The large reply starts a collection. If its finalizer has no room, the script must fail before the command."""
    source = """
        local function nest(depth)
          if depth == 0 then redis.call('MGET', 'large', 'large')
          else string.gsub('a', 'a', function() nest(depth - 1) end) end
        end
        nest(tonumber(ARGV[1]))
    """
    client.set("large", bytes(3_000_000))
    for depth in range(190, 202):
        for padding in (0, 70, 140):  # This shifts the hook, which may overflow the stack first.
            hits = client.info("stats")["keyspace_hits"]
            (reply,) = client.pipeline(False).eval(f"for i = 1, {padding} do end {source}", 0, depth).execute(False)
            if reply is not None and TIME not in str(reply):
                assert "stack overflow" in str(reply)
                assert client.info("stats")["keyspace_hits"] == hits


@pytest.mark.parametrize("version", [1, pytest.param(2, marks=pytest.mark.long)])
def test_a_transaction_of_scripts_that_compile_slowly_is_refused(make_cluster, version):
    patient = {"election_timeout_ms": 3000, "election_timeout_max_ms": 4000, "request_timeout_ms": 30_000}
    cluster = started(make_cluster("AB", {"cluster_version_max": version, **patient}))
    client = cluster.client(cluster.followers()[0], socket_timeout=60)
    pipeline = client.pipeline().set("k", "v")
    for number in range(100):
        pipeline.script_load(f"local a = {number} return a" + " or a" * 16_000)
    # On a slow machine, one script alone exceeds the time limit for compiling.
    with pytest.raises(redis.ResponseError, match=r"take more than|took too long|compiling took more than"):
        pipeline.execute()
    assert client.get("k") is None
