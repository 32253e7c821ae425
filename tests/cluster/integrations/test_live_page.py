"""Tests the live page in headless Chromium, against real clusters."""

from __future__ import annotations

import json
import signal
import socket
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

import pytest

from kvclient.cli.status import state_label
from kvnode.runtime.http.metrics_table import STATES
from kvnode.runtime.loading import SET_ASIDE
from tests.support.cluster.browser import CHROMEDRIVER, CHROMIUM, Browser, HttpCluster, member
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, HOST, eventually, free_ports
from tests.support.cluster.load import load
from tests.support.cluster.web import fetch
from tests.support.node.usage import HOSTILE_NAMES

pytestmark = pytest.mark.skipif(not (CHROMIUM and CHROMEDRIVER), reason="chromium or chromedriver is not installed")

MARKUP = '<img src=x onerror="alert(1)"><b>&amp;</b>'
PASSWORD = "correct-horse"
PREFIX = "/tools/kvnode/"


@pytest.fixture(scope="module")
def _browser():
    with closing(Browser()) as browser:
        yield browser


@pytest.fixture
def page(_browser):
    _browser.reset()
    return _browser


@pytest.fixture
def make(tmp_path, clusters):
    def make(ids="ABC", **options):
        clusters.append(HttpCluster(tmp_path / "cluster", ids, options))
        return clusters[-1]

    return make


class Proxy(ThreadingHTTPServer):
    """A reverse proxy that serves a node under PREFIX. `edit` may change each status document on its way."""

    def __init__(self, node_port):
        super().__init__((HOST, *free_ports(1)), Forwarder)
        self.node_port = node_port
        self.url = f"http://{HOST}:{self.server_port}{PREFIX}"
        self.edit = lambda status: None
        self.is_failing = False

    def handle_error(self, request, client_address):
        """The browser drops its connections when it leaves the page."""


class Forwarder(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.server.is_failing or not self.path.startswith(PREFIX):
            self.send_error(502 if self.server.is_failing else 404)
            return
        path = "/" + self.path.removeprefix(PREFIX)
        with closing(HTTPConnection(HOST, self.server.node_port, timeout=HANG_S)) as node:
            node.request("GET", path)
            response = node.getresponse()
            body = response.read()
        if path == "/status":
            status = json.loads(body)
            self.server.edit(status)
            body = json.dumps(status).encode()
        self.send_response(response.status)
        for name in ("Content-Type", "Content-Security-Policy", "Cache-Control"):
            self.send_header(name, response.headers[name])
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@pytest.fixture
def proxy(make):
    """A proxy in front of a cluster of one node, whose name has markup."""
    cluster = started(make("A", cluster_name=MARKUP))
    with Proxy(cluster.http_ports["A"]) as proxy:
        thread = threading.Thread(target=proxy.serve_forever)
        thread.start()
        yield proxy
        proxy.shutdown()
        thread.join()


def write(cluster, id, entries):
    client = cluster.client(id)
    for number in range(entries):
        client.set(f"key{number}", number)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def at(seq):
    return dict.fromkeys(("last_seq", "durable_seq", "commit_seq", "applied_seq"), seq)


def add_members(status, **members):
    """Add followers that are copies of the only member, apart from the given fields."""
    status["members"] += [status["members"][0] | {"id": id, "role": "follower"} | f for id, f in members.items()]


def figure(page, chart):
    text = page.text(f"#{chart} strong").replace(",", "")
    return float(text) if text[:1].isdigit() else None


def style(page, selector, name):
    return page.run("return getComputedStyle(document.querySelector(arguments[0]))[arguments[1]]", selector, name)


def test_a_queue_is_named_until_it_is_protected_at_its_workers_node(page, make):
    cluster = started(make())
    page.open(cluster.url("A"))
    cluster.client("B").brpop("myapp:queue:default", 0.01)
    page.wait_for("#warnings", "a client pops from the keys that")
    assert "myapp" not in page.driver.page_source
    cluster.client("B").execute_command("CONFIG", "CLUSTERSET", "http_key_names", "true")
    page.wait_for("#warnings", "a client pops from myapp:queue:default.")
    cluster.client("B").config_set("redeliver_extra_keys", "myapp:queue:*")
    eventually(lambda: "myapp:queue:default" not in page.text("#warnings"), "the warning ends")


def test_memory_disk_and_clients_are_shown_against_their_limits(page, make):
    def gauge(name, part=""):
        return f'#resources [data-key="{other}"] [data-key={name}] {part}'

    cluster = started(make(maxmemory="8MiB", clients_max=50))
    viewer, other = cluster.followers()
    page.open(cluster.url(viewer))
    page.wait_for(gauge("Disk"), "free of")
    assert page.texts("#warnings") == []
    with cluster.connect(other) as worker:
        worker.send(b"BLPOP queue:jobs 0\r\n")
        page.wait_for(gauge("Clients"), "1 in a blocking command")
        page.wait_for(gauge("Clients"), f"{cluster.info(other, 'clients')['connected_clients']} of 50")

    client = cluster.client(viewer)
    for number in range(15):
        client.set(number, bytes(2**19))
    page.wait_for(gauge("Memory"), "Memory nearly full 7.5 MiB of 8 MiB")
    filled, bar = (page.box(gauge("Memory", part))["width"] for part in ("i", ".bar"))
    assert filled / bar == pytest.approx(15 / 16, abs=0.01)
    page.wait_for("#warnings", "The data takes 93% of maxmemory")
    client.flushall()
    eventually(lambda: page.texts("#warnings") == [], "the warning ends")

    cluster.restart(other, maxmemory=0)
    page.wait_for(gauge("Memory"), "with no limit")
    page.wait_for("#warnings", "maxmemory differs between members")
    cluster.kill(other)
    page.wait_for(f'#resources [data-key="{other}"]', "Unreachable")
    assert page.texts(gauge("Memory")) == page.console() == []


def test_a_killed_member_falls_behind_and_then_fetches_exactly_what_it_missed(page, make):
    cluster = started(make())
    leader = cluster.wait_for_leader()
    victim, viewer = cluster.followers()
    page.open(cluster.url(viewer))
    page.wait_for("#headline", "Healthy")
    page.wait_for("#hint", "SET color green")
    assert page.text(member(leader, ".role")) == "leader"
    page.wait_for("#events", f"{leader} was elected leader")
    page.run("getSelection().selectAllChildren(document.querySelector(arguments[0]))", member(leader, ".address"))

    write(cluster, leader, 10)
    cluster.wait_until_equal()
    stopped_at = cluster.info(victim)["last_seq"]
    for lane in ("durable", "committed", "applied"):  # The page keeps the last report of a killed member.
        page.wait_for(member(victim, f".positions [data-lane={lane}]"), str(stopped_at))
    cluster.kill(victim)
    write(cluster, leader, 5)
    page.wait_for(member(victim, ".note"), "5 entries behind")
    page.wait_for("#summary", f"{victim} is unreachable")
    assert page.text("#headline") == "Degraded, but accepting writes"
    write(cluster, leader, 35)
    page.wait_for(member(victim, ".note"), "40 entries behind")
    page.wait_for(member(leader, "[data-lane=durable]"), str(stopped_at + 40))
    gap = page.box(member(victim, ".gap"))
    assert gap["left"] == pytest.approx(page.box(member(victim, ".durable"))["right"], abs=1)
    assert gap["right"] == pytest.approx(page.box(member(leader, ".durable"))["right"], abs=1)
    assert gap["width"] > 100
    assert page.texts(member(victim, "dd")) == [str(stopped_at)] * 3

    cluster.start(victim)
    page.wait_for(member(victim, ".note"), f"Fetched 40 entries: seq {stopped_at + 1} to {stopped_at + 40}")
    page.wait_for("#headline", "Healthy")
    page.wait_for("#events", f"{victim} fetched 40 entries")
    fetched = page.box(member(victim, ".fetched"))
    assert (fetched["left"], fetched["right"]) == pytest.approx((gap["left"], gap["right"]), abs=1)

    assert page.run("return getSelection().toString()") == f"{HOST}:{cluster.client_ports[leader]}"
    assert page.console() == []
    requests = page.requests()
    assert cluster.url(viewer) + "status" in requests
    assert [url for url in requests if not url.startswith((cluster.url(viewer), "data:"))] == []


def test_the_page_follows_a_failover_and_the_loss_of_the_quorum(page, make):
    cluster = started(make())
    first = cluster.wait_for_leader()
    viewer, other = cluster.followers()
    page.open(cluster.url(viewer))
    with load(cluster, "key", viewer, clients=1, pause_ms=10):
        eventually(lambda: all(figure(page, chart) for chart in ("rate", "commit", "fsync")), "there are figures")
        assert figure(page, "rate") < 200, "the writer sends at most 100 writes per second"
        cluster.kill(first)
        second = cluster.wait_for_leader()
        page.wait_for(member(second, ".role"), "leader")
        page.wait_for("#events", f"{second} was elected leader")
        page.wait_for(member(first, ".note"), "entries behind")
        assert page.texts(".role").count("leader") == 1
    eventually(lambda: figure(page, "rate") == 0, "the rate shows no writes")
    page.wait_for("#commit .figure", "ago")
    cluster.kill(other)
    page.wait_for("#headline", "No quorum")
    page.wait_for("#explanation", "start the missing nodes")
    assert page.console() == []


def test_an_idle_cluster_shows_its_last_latencies_and_their_age(page, make):
    cluster = started(make("A"))
    write(cluster, "A", 1)
    page.open(cluster.url("A"))
    page.wait_for("#commit .figure", "ms, since startup")
    assert page.texts("#commit .top") == [], "an empty chart has no scale"
    info = cluster.info("A")
    assert figure(page, "commit") == pytest.approx(info["commit_total_us"] / info["commits"] / 1000, rel=0.01)
    assert figure(page, "fsync") > 0
    write(cluster, "A", 1)
    for chart in ("commit", "fsync"):
        page.wait_for(f"#{chart} .figure", " s ago")
        assert figure(page, chart) > 0


def test_the_timeline_omits_the_first_cluster_version_and_shows_an_upgrade(page, proxy):
    def versions(status):
        return [event for event in status["events"] if "cluster version" in event["text"]]

    def upgrade(status):
        status["events"].append(versions(status)[0] | {"id": "upgrade", "tag": None})

    proxy.edit = lambda status: status.update(cluster_name=f"{len(versions(status))} reported")
    page.open(proxy.url)
    page.wait_for("#cluster-name", "1 reported")
    assert "A was elected leader" in page.text("#events")
    assert "cluster version" not in page.text("#events")
    proxy.edit = upgrade
    page.wait_for("#events [data-key=upgrade]", "cluster version")


def test_a_lost_member_is_red_and_the_hint_restarts_it_from_a_new_shell(page, make):
    cluster = started(make())
    leader = cluster.wait_for_leader()
    victim, _ = cluster.followers()
    page.open(cluster.url(leader))
    page.wait_for("#headline", "Healthy")
    cluster.kill(victim)
    page.wait_for("#hint code", f". .venv/bin/activate && kvnode start --id {victim} --data data/{victim}")
    page.wait_for("#events .loss", f"{leader} lost its connection to {victim}")
    assert page.text(member(leader, ".state")) == "ok"
    red, tint = style(page, member(victim, ".state"), "color"), style(page, ".loss .kind", "backgroundColor")
    assert style(page, ".loss .text", "color") == red != style(page, member(leader, ".state"), "color")
    assert [id for id in "ABC" if style(page, member(id, ""), "backgroundColor") == tint] == [victim]


def test_states_have_the_names_that_kvnode_status_shows(page, proxy):
    states = ", ".join(STATES)

    def edit(status):
        add_members(status, B={"state": states})
        status["members"][0]["state"], status["why_no_writes"] = "loading", SET_ASIDE

    proxy.edit = edit
    page.open(proxy.url)
    page.wait_for("#headline", "A is repairing its log")
    assert page.texts(".state") == ["repairing", state_label(states)]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "suspended"])
def test_the_data_is_marked_as_stale_until_the_node_is_back(page, make, number):
    cluster = started(make("A"))
    page.open(cluster.url("A"))
    page.wait_for("#headline", "Healthy")
    cluster.send_signal("A", number)
    page.wait_for("#headline", "No connection to A")
    assert "The data below is stale" in page.text("#explanation")
    assert page.texts(".stale .member .id") == ["A"]
    cluster.restart("A")
    page.wait_for("#headline", "Healthy")
    assert page.texts(".stale") == []


def test_a_loading_node_says_so(page, make, tmp_path):
    cluster = make("AB")
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(tmp_path / "loaded")]
    cluster.launch("A")
    eventually(lambda: is_listening(cluster.http_ports["A"]), "the HTTP port is open")
    page.open(cluster.url("A"))
    page.wait_for("#headline", "A is loading its log")
    assert page.text(member("B", ".state")) == "unknown"
    (tmp_path / "loaded").touch()
    page.wait_for("#headline", "No quorum")
    assert page.text(member("B", ".state")) == "unreachable"
    assert page.console() == []


def test_a_secured_node_shows_the_page_while_the_user_is_permitted(page, make, tmp_path):
    users = tmp_path / "users.acl"

    def set_viewer(rules):
        users.write_text(f"user default on >{PASSWORD} ~* &* +@all\nuser viewer on {rules}\n")

    set_viewer(f">{PASSWORD} +info")
    cluster = make("A", acl_file=users)
    cluster.credentials = {"password": PASSWORD}
    admin = started(cluster).client("A", password=PASSWORD)
    page.open(cluster.url("A").replace("//", f"//viewer:{PASSWORD}@"))
    page.wait_for("#headline", "Healthy")
    assert PASSWORD not in page.text("body")

    set_viewer(f">{PASSWORD} +get")
    admin.acl_load()
    page.wait_for("#headline", "Access denied")
    assert "+info" in page.text("#explanation")
    set_viewer(f">{PASSWORD} +info")
    admin.acl_load()
    page.wait_for("#headline", "Healthy")
    set_viewer(">another-password +info")
    admin.acl_load()
    page.wait_for("#headline", "Sign-in required")


def test_text_from_the_node_is_never_markup(page, proxy):
    page.open(proxy.url)
    page.wait_for("#headline", "Healthy")
    assert page.text("#cluster-name") == MARKUP

    def edit(status):
        add_members(status, **{MARKUP: dict.fromkeys(("address", "role", "state"), MARKUP)})
        status["events"].append(status["events"][0] | dict.fromkeys(("id", "kind", "member", "text"), MARKUP))
        status.update(version=MARKUP, why_no_writes=MARKUP, warnings=[f"{MARKUP} `{MARKUP}` `"])

    proxy.edit = edit
    for selector in ("#explanation", "#source", ".id", ".role", ".state", ".details", ".kind", "#events .text"):
        page.wait_for(selector, MARKUP)
    assert page.texts("#warnings li") == [f"{MARKUP} {MARKUP} `"]
    assert page.texts("#resources h3") == ["A", MARKUP]
    assert page.run("return document.querySelectorAll('img, b').length") == 0
    assert page.console() == []


def test_the_page_works_under_a_path_prefix_and_outlasts_errors_of_the_proxy(page, proxy):
    page.open(proxy.url)
    page.wait_for("#headline", "Healthy")
    assert [url for url in page.requests() if not url.startswith((proxy.url, "data:"))] == []
    proxy.is_failing = True
    page.wait_for("#explanation", "The answer was HTTP 502.")
    proxy.is_failing, proxy.edit = False, dict.clear
    page.wait_for("#headline", "Unreadable status")
    proxy.edit = lambda status: None
    page.wait_for("#headline", "Healthy")


@pytest.mark.parametrize("lag", [5, 1_000_000])
def test_small_and_large_gaps_are_visible_on_a_long_log(page, proxy, lag):
    def edit(status):
        status["members"][0].update(at(10_000_000))
        add_members(status, B={}, C={"reachable": False, **at(10_000_000 - lag)})

    proxy.edit = edit
    page.open(proxy.url)
    page.wait_for(member("C", ".note"), f"{lag:,} entries behind")
    track, gap = page.box(member("C", ".track")), page.box(member("C", ".gap"))
    assert track["left"] < gap["left"] < gap["right"] < track["right"]
    assert gap["width"] > track["width"] / 5
    assert "10,000,000" in page.texts("#ticks span")


def test_the_figures_ignore_the_jump_of_the_counters_at_a_restart(page, proxy):
    polls = count()

    def edit(status):
        poll = next(polls)
        run = poll // 3
        steps = poll + 1000 * run
        counters = {"commits": 10 * steps, "commit_total_us": 25_000 * steps + 10**8 * run, "fsyncs": 10 * steps}
        status["members"][0].update(at(60 * steps), **counters, fsync_total_us=4000 * steps)
        status["members"][0].update(run_id=str(run), uptime_ms=500 * poll)

    proxy.edit = edit
    page.open(proxy.url)
    page.wait_for("[data-lane=durable]", "120,")  # after two restarts
    assert [figure(page, chart) for chart in ("rate", "commit", "fsync")] == [120, 2.5, 0.4]


def test_only_recently_fetched_entries_are_highlighted(page, proxy):
    def edit(status):
        status["members"][0].update(at(100))
        add_members(status, B={}, C={})
        for id, age_ms, verb in (("A", 0, "fetched"), ("B", 0, "discarded"), ("C", 120_000, "fetched")):
            event = {"id": id, "member": id, "kind": "catch-up", "text": f"{id} {verb} seq 9.", "from_seq": 9}
            status["events"].append(event | {"to_seq": 9, "time_ms": status["time_ms"] - age_ms})

    page.open(proxy.url)
    page.wait_for("#headline", "Healthy")
    proxy.edit = edit
    page.wait_for(member("A", ".note"), "Fetched")
    assert page.texts(".note") == ["Fetched 1 entry: seq 9", "", ""]


def test_the_axis_rarely_moves_while_a_gap_grows(page, proxy):
    page.open(proxy.url)
    windows = page.run("""
        return import("./axis.js").then(({ Axis }) => {
          const axis = new Axis();
          return Array.from({ length: 1200 }, (_, poll) => {
            axis.fit(1e7, 1e7 + 500 * poll, 500 * poll);
            return [axis.from, axis.to];
          });
        })""")
    assert all(low < 10**7 <= 10**7 + 500 * poll < high for poll, (low, high) in enumerate(windows))
    assert len({tuple(window) for window in windows}) <= 20, "these are ten minutes of polls"


def test_seven_members_with_long_ids_and_unknown_fields_fit_a_phone(page, proxy):
    ids = [f"{number}".rjust(64, "m") for number in range(6)]

    def edit(status):
        own = status["members"][0]
        unknown = dict.fromkeys(own.keys() - {"id"}) | {"reachable": False}
        own.update(at(10**10))
        add_members(status, **dict(zip(ids, [unknown, unknown | {"reachable": True}, {}, {}, {}, at(7)], strict=True)))

    proxy.edit = edit
    page.emulate(width=360)
    page.open(proxy.url)
    page.wait_for("#explanation", "6 of 7 members are up, and a quorum is 4.")
    page.wait_for(member(ids[5], ".note"), "9,999,999,993 entries behind")
    assert page.text(member(ids[0], ".note")) == "Position unknown"
    assert not {"null", "undefined", "NaN"} & {*page.run("return document.body.innerText").replace(",", " ").split()}
    assert page.run("return document.documentElement.scrollWidth") == 360
    assert page.console() == []


def test_an_open_page_follows_the_members(page, make):
    cluster = started(make())
    cluster.http_ports["D"], cluster.http_ports["E"] = free_ports(2)
    page.open(cluster.url("A"))
    page.wait_for("#headline", "Healthy")
    cluster.change_members("ADD", cluster.reserve("D"))
    page.wait_for(member("D", ".role"), "learner")
    page.wait_for("#summary", "2 of the 3 disks. D is a learner and does not vote yet. It is unreachable")
    cluster.start_joiner("D")
    page.wait_for("#summary", "3 of the 4 disks")
    cluster.wait_for_voters()
    cluster.remove_member("C")
    page.wait_for("#events", "The voters are now A, B, D.")
    page.wait_for("#summary", "2 of the 3 disks")
    assert page.run("return [...document.querySelectorAll('#members .id')].map(id => id.textContent)") == list("ABD")

    cluster.start_joiner("E")
    page.open(cluster.url("E"))
    page.wait_for("#headline", "E is joining the cluster")
    page.wait_for("#summary", "kvnode member add E=")


def test_jobs_without_a_worker_are_the_headline_until_one_connects_to_any_member(page, make):
    cluster = started(make("AB"))
    client = cluster.client("B")
    client.rpush("rq:queue:secret", *range(20_000))
    client.set("cache:secret", bytes(3 * 2**20), ex=1000)
    page.open(cluster.url("A"))
    page.wait_for("#headline", "20,000 jobs have no worker")
    assert page.texts("#queues :is(.label, .tag, strong)") == ["(hidden 1)", "no workers", "20,000 jobs"]
    assert page.texts("#prefixes strong") == page.texts("#largest strong") == ["3 MiB", "1 MiB"]
    assert "26% without a TTL" in page.text("#databases")
    assert "secret" not in page.driver.page_source
    assert "kvnode config set http_key_names true" in page.text("#names-need-login")

    client.execute_command("CONFIG", "CLUSTERSET", "http_key_names", "true")
    page.wait_for("#queues", "rq:queue:secret")
    assert page.texts("#prefixes .label") == ["cache:*", "rq:*"]
    client.blpop("rq:queue:secret")
    page.wait_for("#queues", "0 workers waiting, 1 busy")
    page.wait_for("#headline", "Healthy")
    assert page.console() == []


def test_a_long_list_may_be_a_queue_but_is_no_headline(page, make):
    cluster = started(make("A", http_key_names=1))
    cluster.client("A").rpush("dramatiq:default", *range(1500))
    page.open(cluster.url("A"))
    page.wait_for("#queues", "List in database 0")
    assert page.texts("#queues :is(.label, .tag, strong)") == ["dramatiq:default", "may be a queue", "1,500 elements"]
    assert "job" not in page.text("#headline")
    assert page.console() == []


def test_hostile_key_names_stay_text_and_fit_a_phone(page, make):
    cluster = started(make("A", http_key_names=1))
    for name in HOSTILE_NAMES:
        cluster.client("A").xgroup_create(name, name, mkstream=True)
    page.emulate(width=360)
    page.open(cluster.url("A"))
    for text in HOSTILE_NAMES.values():
        page.wait_for("#queues .label", f"(group {text}")
    assert page.run("return document.querySelectorAll('img, .label *').length") == 0
    assert page.run("return document.documentElement.scrollWidth") == 360
    assert page.console() == []


def test_a_full_cache_is_drawn_apart_and_raises_no_alarm(page, make):
    cluster = started(make("A", maxmemory="4MiB"))
    client = cluster.client("A")
    client.execute_command("CONFIG", "CLUSTERSET", "cache_databases", 0)
    for number in range(100):
        client.set(f"page:{number}", bytes(50_000))
    page.open(cluster.url("A"))
    gauge = '.gauge[data-key="Memory"][data-level="good"]'
    page.wait_for(gauge, "MiB is cache.")
    assert page.box(f"{gauge} .cache")["width"] > 0.9 * page.box(f"{gauge} .bar")["width"]
    metrics = dict(line.rsplit(" ", 1) for line in fetch(cluster, "A", "/metrics").text.splitlines())
    assert float(metrics["kvnode_evicted_keys_total"]) == 100 - client.dbsize() > 0
    assert float(metrics["kvnode_cache_bytes"]) > 0.9 * 4 * 2**20
