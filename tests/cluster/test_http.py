from tests.cluster.harness import eventually
from tests.cluster.web import fetch


def test_probes(make_cluster):
    cluster = make_cluster("A").with_http()
    cluster.start()
    assert fetch(cluster, "A", "/healthz").json() == {"alive": True}
    eventually(lambda: fetch(cluster, "A", "/readyz").status == 200, "ready", 4)
