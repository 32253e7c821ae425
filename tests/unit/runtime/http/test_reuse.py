"""The reuse of response bodies. A real node reuses them too briefly for a test on a busy machine to rely on it."""

from math import inf
from types import SimpleNamespace

from kvnode.access.permissions import UNRESTRICTED
from kvnode.runtime.http import routes


def test_a_body_is_reused_only_for_viewers_of_the_same_key_names(monkeypatch):
    monkeypatch.setattr(routes, "REUSE_S", inf)
    pages = routes.Routes(SimpleNamespace(disk_space=SimpleNamespace(read=tuple)), None, None)
    assert pages._reuse("/metrics", "", UNRESTRICTED, lambda: "names") == "names"
    assert pages._reuse("/metrics", "", None, lambda: "hidden") == "hidden"
    assert pages._reuse("/metrics", "", UNRESTRICTED, lambda: "newer") == "names"
