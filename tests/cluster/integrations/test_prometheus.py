"""Tests deploy/prometheus and docs/reference/METRICS.md against real nodes, promtool and Prometheus."""

from __future__ import annotations

import json
import re
import shutil
import ssl
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families as parse_text

from kvnode.node.usage.census import QUEUES_MAX
from kvnode.runtime.http.metrics_table import DEFINITIONS
from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, HOST, ROOT, Cluster, eventually, free_ports
from tests.support.cluster.web import ask, basic, fetch
from tests.support.node.usage import HOSTILE_NAMES

SHIPPED = ROOT / "deploy" / "prometheus"
MANUAL = (ROOT / "docs/reference/METRICS.md").read_text()
RULES = [rule for group in yaml.safe_load((SHIPPED / "alerts.yml").read_text())["groups"] for rule in group["rules"]]
METRIC = re.compile(r"\b(?!kvnode_version\b)(?:kvnode|process)_[a-z_]+")  # kvnode_version is an INFO field.
PASSWORD = "correct-horse"
USERS = f"user default on >{PASSWORD} ~* &* +@all\nuser metrics on >{PASSWORD} +info\n"

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")


def promtool(*arguments, input=None):
    done = subprocess.run(["promtool", *arguments], input=input, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def secured(directory, ids):
    """Return a cluster with TLS and users. `directory` also gets the files that prometheus.yml names."""
    cluster = Cluster(directory / "cluster", ids).with_http()
    authority = Authority(directory / "certificates")
    (directory / "users.acl").write_text(USERS)
    for id in ids:
        options = authority.node_options(id) | {"acl_file": str(directory / "users.acl")}
        cluster.environments[id] = {f"KVNODE_{name.upper()}": value for name, value in options.items()}
    cluster.credentials = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": str(authority.ca_file)}
    shutil.copytree(SHIPPED, directory, dirs_exist_ok=True)
    shutil.copy(authority.ca_file, directory / "ca.crt")
    (directory / "metrics.password").write_text(PASSWORD + "\n")
    return cluster


def metrics(cluster, password=PASSWORD):
    tls = ssl.create_default_context(cafile=cluster.credentials["ssl_ca_certs"])
    return fetch(cluster, "A", "/metrics", basic("metrics", password), tls).text


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A secured leader with a checkpoint and an archive, which has every metric."""
    with closing(secured(tmp_path_factory.mktemp("prometheus"), "A")) as cluster:
        started(cluster)
        eventually(lambda: cluster.info("A")["cluster_version"], "the cluster version allows checkpoints")
        cluster.client("A", **cluster.credentials).bgsave()
        cluster.client("A", **cluster.credentials).execute_command("BACKUP", "ARCHIVED", 1, 1)
        last = "kvnode_checkpoint_timestamp_seconds", "kvnode_disk_free_bytes"
        eventually(lambda: all(name in metrics(cluster) for name in last), "all metrics appear", poll_s=0.1)
        yield cluster


def test_the_manual_lists_exactly_the_metrics_of_a_node_and_the_rules_use_no_others(node):
    text = metrics(node)
    names = set(re.findall(r"^# TYPE (\S+)", text, re.MULTILINE))
    tables = MANUAL.partition("\n## Metrics\n")[2].partition("\n## Queries\n")[0]
    assert set(METRIC.findall(tables)) == names
    names |= {sample.name for family in parse_text(text) for sample in family.samples}
    expressions = " ".join(rule["expr"] for rule in RULES)
    assert set(METRIC.findall(MANUAL + expressions)) <= names
    for states in re.findall(r'state=~?"([^"]+)"', expressions):
        assert all(f'kvnode_state{{state="{state}"}}' in text for state in states.split("|")), states


def test_the_manual_names_real_info_fields_beside_their_metrics(node):
    tables = MANUAL.partition("\n## Metrics\n")[2].partition("\n## Queries\n")[0]
    rows = [line.split("|")[1:3] for line in tables.splitlines() if line.startswith("|")]
    documented = {field for _, fields in rows for field in re.findall(r" `([a-z_]+)`", fields)}
    assert documented - node.info("A", "everything").keys() == set()
    for name, definition in DEFINITIONS.items():
        if definition.field:
            assert any(f"`kvnode_{name}`" in names and f"`{definition.field}`" in fields for names, fields in rows)


def test_security_metrics(node):
    info, text = node.info("A", "security"), metrics(node)
    values = {family.name: family.samples[0].value for family in parse_text(text) if family.samples}
    assert values["kvnode_tls_certificate_expiry_timestamp_seconds"] == info["tls_certificate_expires"]
    assert values["kvnode_tls_ca_expiry_timestamp_seconds"] == info["tls_ca_expires"]
    assert "kvnode_" not in metrics(node, "wrong")
    (node.directory.parent / "users.acl").write_text("not a user\n")
    lines = 'kvnode_reload_failed{part="users"} 1.0', 'kvnode_access_denied_total{reason="auth"} 1.0'
    eventually(lambda: all(line in metrics(node) for line in lines), "the failures are reported", poll_s=0.1)


def test_every_alert_is_documented_and_fires_in_a_unit_test():
    documented = re.findall(r"^\| `(Kvnode\w+)` \| (\w+) \| (\w+) \|", MANUAL, re.MULTILINE)
    assert documented == [(rule["alert"], rule["labels"]["severity"], rule["for"]) for rule in RULES]
    assert all(rule["annotations"]["summary"] for rule in RULES)
    fired = re.findall(r'alertname="(\w+)"', (SHIPPED / "alerts_test.yml").read_text())
    assert set(fired) == {rule["alert"] for rule in RULES}


@needs_promtool
def test_promtool_accepts_the_metrics_the_config_and_the_rules(node):
    promtool("check", "metrics", input=metrics(node))
    promtool("check", "config", str(node.directory.parent / "prometheus.yml"))
    promtool("test", "rules", str(SHIPPED / "alerts_test.yml"))


@needs_promtool
def test_hostile_queue_names_make_valid_labels_whose_number_is_bounded(make_cluster):
    cluster = started(make_cluster("A", {"http_key_names": 1}).with_http())
    with cluster.client("A").pipeline() as pipeline:
        for name in HOSTILE_NAMES:
            pipeline.rpush(b"rq:queue:" + name, "a", "b")
        for number in range(2 * QUEUES_MAX):
            pipeline.rpush(f"rq:queue:{number}", "a")
        pipeline.execute()
    eventually(lambda: "busy_workers{" in fetch(cluster, "A", "/metrics").text, "the queues appear", poll_s=0.1)
    text = fetch(cluster, "A", "/metrics").text
    promtool("check", "metrics", input=text)
    (samples,) = (family.samples for family in parse_text(text) if family.name == "kvnode_queue_depth")
    depths = {sample.labels["queue"]: sample.value for sample in samples}
    assert len(depths) == len(samples) == QUEUES_MAX
    assert all(name.isprintable() for name in depths)
    assert list(depths.values()).count(2) == len(HOSTILE_NAMES)


def ask_prometheus(port, path):
    """Return the data of an API response, or None while Prometheus is starting."""
    with suppress(ConnectionError), closing(HTTPConnection(HOST, port, timeout=HANG_S)) as connection:
        response = ask(connection, "/api/v1/" + path)
        assert response.status in (200, 503), response.text
        return response.json()["data"] if response.status == 200 else None
    return None


@pytest.mark.skipif(not shutil.which("prometheus"), reason="prometheus is not installed")
def test_prometheus_scrapes_a_secured_cluster_and_alerts_after_a_kill(tmp_path, clusters):
    cluster = secured(tmp_path, "ABC")
    clusters.append(cluster)
    started(cluster)
    targets = {id: f"{HOST}:{port}" for id, port in cluster.http_ports.items()}
    config = yaml.safe_load((tmp_path / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    (job,) = config["scrape_configs"]
    (group,) = job["static_configs"]
    group["targets"] = list(targets.values())
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))
    (port,) = free_ports(1)

    def query(expression):
        data = ask_prometheus(port, "query?" + urlencode({"query": expression}))
        return data["result"] if data else []

    def pending():
        alerts = [each["labels"] for each in ask_prometheus(port, "alerts")["alerts"]]
        return {(each["alertname"], each["cluster"], each.get("peer") or each.get("instance")) for each in alerts}

    flags = f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/tsdb"
    with subprocess.Popen(["prometheus", *flags, f"--web.listen-address={HOST}:{port}"]) as prometheus:
        try:
            eventually(lambda: len(query("kvnode_has_leader == 1")) == 3, "all members are scraped", poll_s=0.2)
            availability = {"KvnodeDown", "KvnodePeerUnreachable", "KvnodeQuorumAtRisk", "KvnodeNoLeader"}
            eventually(lambda: not {name for name, *_ in pending()} & availability, "no alert is pending", poll_s=0.2)
            queries = MANUAL.partition("\n## Queries\n")[2].partition("\n## ")[0]
            for expression in re.findall(r"`(.+)` \|$", queries, re.MULTILINE):
                if "checkpoint" not in expression:
                    eventually(lambda expression=expression: query(expression), expression, poll_s=0.2)
            killed = cluster.wait_for_leader()
            cluster.kill(killed)
            expected = {
                ("KvnodeDown", "main", targets[killed]),
                ("KvnodePeerUnreachable", "main", killed),
                ("KvnodeQuorumAtRisk", "main", None),
            }
            eventually(lambda: expected <= pending(), "the alerts are pending", poll_s=0.2)
            rules = [rule for group in ask_prometheus(port, "rules")["groups"] for rule in group["rules"]]
            assert [rule["health"] for rule in rules] == ["ok"] * len(RULES)
        finally:
            prometheus.kill()
