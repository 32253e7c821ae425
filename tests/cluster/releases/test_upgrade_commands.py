"""`kvnode upgrade` on real releases that cannot log the hold."""

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from kvnode.versions import SUPPORTED
from tests.support.cluster.fixtures import started
from tests.support.cluster.load import load
from tests.support.releases import release_environment


@pytest.mark.parametrize(("release", "version"), [("0.4.0", 3), pytest.param("0.3.0", 2, marks=pytest.mark.slow)])
def test_an_upgrade_can_be_rolled_back_until_it_is_finished(make_cluster, tmp_path, release, version):
    cluster, old = make_cluster(), release_environment(release)
    cluster.environments = dict.fromkeys(cluster.ids, old)
    started(cluster)
    files = {id: tmp_path / f"folders/node-{id}/kvnode.toml" for id in cluster.ids}
    texts = {id: f'# Mine.\nid = "{id}"\ncluster = "{cluster.spec}"\n' for id in cluster.ids}
    (tmp_path / "folders/operator").mkdir(parents=True)

    def upgrade(step, code=0):
        words = ["upgrade", step, "--cluster", cluster.spec, "--folders", str(tmp_path / "folders")]
        done = CliRunner().invoke(main, words, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done.output

    def restart(ids, environment):
        for id in ids:
            cluster.stop(id)
            cluster.environments[id] = environment
            cluster.start(id, config=tmp_path / f"{id}.toml")
            cluster.wait_for_leader()
            writers.wait_for(5)

    assert f"KVNODE_CLUSTER_VERSION_MAX={version}" in upgrade("begin", 2)
    for id, file in files.items():
        file.parent.mkdir()
        file.write_text(texts[id])
    for _ in range(2):
        assert "Nothing is held until the members have these files" in upgrade("begin")
    for id, file in files.items():
        (tmp_path / f"{id}.toml").write_text(file.read_text())
    with load(cluster, "k", clients=1, pause_ms=50) as writers:
        restart("ABC", {})
        assert f"held at {version} by A, B, C" in upgrade("begin")
        restart("BC", old)
        assert f"B runs {release}; C runs {release}. The cluster version has not changed" in upgrade("finish", 1)
        restart("BC", {})
        assert f"risen from {version} to {SUPPORTED}" in upgrade("finish")
        restart("A", {})  # Its own file still has the hold.
        outcomes = writers.stop()
    assert {id: file.read_text() for id, file in files.items()} == texts
    assert cluster.client("A").execute_command("CONFIG", "CLUSTERSET", "timeout", 1000)
    outcomes.check(cluster.client("A"))
    cluster.wait_until_equal()
