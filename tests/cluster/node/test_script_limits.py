"""No script crashes a node, stalls it or causes an election. A real node's watchdog turns a stall into an exit."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.cluster.fixtures import MakeCluster, ReusedCluster, started
from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster, eventually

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
    "omitted_parameters": (
        f"--\rlocal function f({'a, ' * 150}...) return ... end while true do coroutine.wrap(f)() end",
        TIME,
    ),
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
def reused(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReusedCluster]:
    reused = ReusedCluster(lambda: Cluster(tmp_path_factory.mktemp("scripts"), "A", {TIME: 40, MEMORY: "64MiB"}))
    yield reused
    reused.close()


@pytest.fixture
def client(reused: ReusedCluster, request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    with reused.borrow(request) as cluster:
        yield cluster.client("A", protocol=2)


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


@pytest.mark.parametrize("version", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_transaction_of_scripts_that_compile_slowly_is_refused(make_cluster, version):
    patient = {"election_timeout_ms": 3000, "election_timeout_max_ms": 4000, "request_timeout_ms": 30_000}
    cluster = started(make_cluster("AB", {"cluster_version_max": version, "transaction_time_max_ms": 2000, **patient}))
    client = cluster.client(cluster.followers()[0])
    pipeline = client.pipeline().set("k", "v")
    for number in range(100):
        pipeline.script_load(f"local a = {number} return a" + " or a" * 16_000)
    # On a slow machine, one script alone exceeds the time limit for compiling.
    with pytest.raises(redis.ResponseError, match=r"take more than|took too long|compiling took more than"):
        pipeline.execute()
    assert client.get("k") is None


# Scripts that run for longer than an election timeout

LOOP = "while true do end"
WRITING_LOOP = f"for i = 1, 1500000 do redis.call('SET', 'loop' .. i % 1000, i) end {LOOP}"
"""It stays just below the limit on a script's writes, which a fast machine would reach before the time limit."""
LIMITS = [(2_500, False), *(pytest.param(ms, True, marks=pytest.mark.timing) for ms in (800, 3_000, 10_000))]
"""The time limit in ms, and whether the nodes have kvnode's default timeouts, which need an idle machine."""
ALARMS = (
    "leadership lost",
    "handing over",
    "stepping down",
    "no majority",
    "link dropped",
    "can not be reached",
    "cluster time corrected",
    "level=error",
)


class Undisturbed:
    """A cluster with a time limit for scripts. `check` fails if any node has noticed a fault since it started."""

    def __init__(self, make_cluster: MakeCluster, limit_ms: int, is_timed: bool = False) -> None:
        timeouts = PRODUCT_TIMEOUTS if is_timed else {}
        self.cluster = cluster = started(make_cluster("ABC", {TIME: limit_ms, **timeouts}))
        self.nodes = {"leader": cluster.wait_for_leader(), "follower": cluster.followers()[0]}
        self._term = cluster.info("A")["term"]
        self._logged = {id: len(cluster.log_text(id)) for id in cluster.ids}

    def client(self, role: str) -> redis.Redis:
        return self.cluster.client(self.nodes[role], protocol=2, socket_timeout=600)

    def check(self) -> None:
        cluster = self.cluster
        assert self.client("leader").keys("loop*") == []
        cluster.wait_until_equal()
        assert cluster.running == list(cluster.ids)
        assert {cluster.info(id)["term"] for id in cluster.ids} == {self._term}
        for id, start in self._logged.items():
            assert [alarm for alarm in ALARMS if alarm in cluster.log_text(id)[start:]] == []


def wait_until_blocked(cluster: Cluster, id: str) -> None:
    def is_blocked() -> bool:
        with cluster.connect(id, timeout_s=0.3) as wire:
            try:
                wire.ask(b"ECHO free\r\n")  # PING is answered during a script.
            except TimeoutError:
                return True
        return False

    eventually(is_blocked, f"{id} is running the script")


@pytest.mark.parametrize(("limit_ms", "is_timed"), LIMITS)
def test_an_endless_script_is_aborted_without_an_election(
    make_cluster: MakeCluster, limit_ms: int, is_timed: bool
) -> None:
    calm = Undisturbed(make_cluster, limit_ms, is_timed)
    for role in calm.nodes:
        for source in (LOOP, WRITING_LOOP):
            with pytest.raises(redis.ResponseError, match=f"ran for more than {limit_ms} ms"):
                calm.client(role).eval(source, 0, role)
        with pytest.raises(redis.ResponseError, match=f"ran for more than {limit_ms} ms"):
            calm.client(role).pipeline().set("loop", 1).eval(WRITING_LOOP, 0, role, "MULTI").eval(LOOP, 0).execute()
    calm.check()


def test_slow_instructions_between_two_clock_checks_cause_no_election(
    make_cluster: MakeCluster, is_timed: bool
) -> None:
    """Lua compares strings with a C call per NUL byte. These comparisons reach the hook about once a second."""
    calm = Undisturbed(make_cluster, 3_000, is_timed)
    source = "local s = ARGV[1] while true do " + "if s < s then end " * 1_000 + "end"
    with pytest.raises(redis.ResponseError, match=TIME):
        calm.client("leader").eval(source, 0, bytes(1_000_000))
    calm.check()


@pytest.mark.parametrize(("limit_ms", "is_timed"), LIMITS)
def test_other_clients_wait_for_endless_scripts(make_cluster: MakeCluster, limit_ms: int, is_timed: bool) -> None:
    calm = Undisturbed(make_cluster, limit_ms, is_timed)

    def loop(role: str, source: str) -> list[object]:
        pipeline = calm.client(role).pipeline(False)
        for number in range(3 if limit_ms < 10_000 else 1):  # Identical calls would be refused at once.
            pipeline.eval(source, 0, role, number)
        return list(pipeline.execute(raise_on_error=False))

    def count(role: str) -> None:
        client, applied = calm.client(role), 0
        while not all(each.done() for each in loops):
            applied += 1
            assert client.incr(role) == applied
            assert int(client.get(role)) == applied

    with ThreadPoolExecutor(6) as pool:
        loops = [pool.submit(loop, role, source) for role in calm.nodes for source in (LOOP, WRITING_LOOP)]
        list(pool.map(count, calm.nodes))
    assert [reply for each in loops for reply in each.result() if TIME not in str(reply)] == []
    calm.check()


@pytest.mark.slow
def test_large_forwarded_writes_wait_for_a_script_without_losing_their_link(make_cluster: MakeCluster) -> None:
    """The writes fill the leader's receive buffer, which TCP_USER_TIMEOUT would take for a dead connection."""
    calm = Undisturbed(make_cluster, 10_000)
    with ThreadPoolExecutor(5) as pool:
        script = pool.submit(calm.client("leader").eval, LOOP, 0)
        wait_until_blocked(calm.cluster, calm.nodes["leader"])
        writes = [pool.submit(calm.client("follower").set, f"k{i}", bytes(1_000_000)) for i in range(4)]
    assert TIME in str(script.exception())
    assert all(write.result() for write in writes)
    calm.check()


def test_a_leader_that_freezes_in_a_script_is_replaced(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("ABC", {TIME: 10_000}))
    leader, followers = cluster.wait_for_leader(), cluster.followers()
    with cluster.connect(leader) as wire:
        wire.send(f'EVAL "{LOOP}" 0\r\n'.encode())
        wait_until_blocked(cluster, leader)
        cluster.send_signal(leader, signal.SIGSTOP)
        eventually(lambda: cluster.info(followers[0])["leader"] in followers, "a follower is elected")
    assert cluster.client(followers[0]).set("k", "v")


def test_a_leader_survives_a_follower_that_dies_during_a_script(make_cluster: MakeCluster) -> None:
    calm = Undisturbed(make_cluster, 4_000)
    with ThreadPoolExecutor(1) as pool:
        script = pool.submit(calm.client("leader").eval, LOOP, 0)
        wait_until_blocked(calm.cluster, calm.nodes["leader"])
        calm.cluster.kill(calm.nodes["follower"])
    assert TIME in str(script.exception())
    assert "leadership lost" not in calm.cluster.log_text(calm.nodes["leader"])
    assert calm.client("leader").set("k", "v")
