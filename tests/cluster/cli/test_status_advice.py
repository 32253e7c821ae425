"""Follows the advice of `kvnode status` that needs real processes. tests/unit/cli/cluster has the rest."""

import pytest

from tests.support.certificates import Authority
from tests.support.cli.running import output_of, run
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.restoring import NAME, restore


def status(*options, code=0):
    return output_of("status", "--timeout", 30, *options, code=code)


def at(cluster, ids):
    return "--node", ",".join("{}:{}".format(*cluster.address(id)) for id in ids)


def test_an_old_join_and_an_old_pin_are_cleared_after_a_restore(make_cluster, monkeypatch):
    old, new = started(make_cluster("A")), make_cluster("ABC", {"cluster_name": NAME})
    old.client("A").set("k", "v")
    fields = old.info("A")
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", fields["cluster_identity"])
    old.stop("A")
    for id in "AB":
        assert "Clear KVCLIENT_CLUSTER_IDENTITY" in restore(new, id, old.data("A"))
    new.start("A", "B")
    new.start("C", join=fields["cluster_id"])
    advice = "cluster_name, delete the empty data directory of C and start it once without join"
    eventually(lambda: advice in run("status", "--cluster", new.spec).output, "C says what to do")
    new.stop("C")
    new.wipe("C")
    new.start("C")
    new.wait_for_leader()
    new.wait_until_all_vote()
    assert new.client("C").get("k") == b"v"
    assert "restored the cluster, clear KVCLIENT_CLUSTER_IDENTITY" in status("--cluster", new.spec, code=1)
    monkeypatch.setenv("KVCLIENT_CLUSTER_IDENTITY", "")
    assert "3 of 3 members up" in status("--cluster", new.spec)


def test_the_advice_about_addresses_leads_to_all_members(make_cluster):
    cluster = make_cluster().with_http()
    assert "Start the nodes with `kvnode start`" in status("--cluster", cluster.spec, code=1)
    started(cluster)
    for ports in cluster.peer_ports, cluster.http_ports:
        assert " client port\n" in status("--node", f"{cluster.host}:{ports['A']}", code=1)
    assert "pass one address to --node" in status(*at(cluster, "AB"))
    assert "3 of 3 members up" in status(*at(cluster, "A"))
    outdated = cluster.spec.replace(cluster.member_spec("C"), cluster.reserve("D").replace("D=", "C="))
    assert "update the member list" in status("--cluster", outdated)
    assert "3 of 3 members up" in status("--cluster", cluster.spec)


@pytest.mark.parametrize("has_tls", [True, False])
def test_the_advice_about_access_leads_in_step_by_step(make_cluster, tmp_path, has_tls):
    users, password, authority = tmp_path / "users.acl", tmp_path / "password", Authority(tmp_path / "ca")
    users.write_text("user default off\nuser app on >secret +get\nuser admin on >secret +@all\n")
    password.write_text("secret")
    cluster = make_cluster("A", {"acl_file": users})
    if has_tls:
        cluster.with_tls(authority).options["tls_client_certificates"] = "required"
    cluster.launch("A")
    cluster.wait_for_log("A", "leader")
    files = cluster.own_options.get("A", {})
    certificate = "--tls-cert-file", files.get("tls_cert_file"), "--tls-key-file", files.get("tls_key_file")
    steps = {
        "pass --tls or": ["--tls"],
        "pass --tls-ca-file": ["--tls-ca-file", authority.ca_file],
        "pass --tls-cert-file and --tls-key-file": certificate,
    }
    options = list(at(cluster, "A"))
    if not has_tls:
        assert "pass --no-tls instead" in run("status", *options, "--tls").output
        steps, options = {}, [*options, "--no-tls"]
    steps["pass --password-file"] = ["--password-file", password]
    steps["Check --user"] = ["--user", "app"]
    steps["pass another --user"] = ["--user", "admin"]
    for advice, more in steps.items():
        assert advice in status(*options, code=2)
        options += more
    assert "A is the leader" in status(*options)


def test_a_member_is_started_while_another_loads(make_cluster, tmp_path):
    cluster = make_cluster("AB")
    cluster.modules["A"] = ["tests.support.cluster.slow_opening", str(tmp_path / "loaded")]
    cluster.launch("A")
    eventually(lambda: "Start B." in status("--cluster", cluster.spec, code=1), "A is loading")
    cluster.start("B")
    (tmp_path / "loaded").touch()
    cluster.wait_for_leader()
    assert "2 of 2 members up" in status("--cluster", cluster.spec)


def test_the_server_log_names_what_to_correct_after_a_failed_reload(make_cluster, tmp_path):
    (users := tmp_path / "users.acl").write_text("user app +get\n")
    cluster = started(make_cluster("A", {"acl_file": users}))
    users.write_text("user app +get\nuser other +nothing\n")
    eventually(lambda: "see its server log" in status(*at(cluster, "A")), "the reload fails")
    cluster.wait_for_log("A", "line 2")
    users.write_text("user app +get\nuser other +set\n")
    eventually(lambda: "failed to reload" not in status(*at(cluster, "A")), "the reload succeeds")
