import pytest

from tests.support.cli.site import Site


@pytest.fixture
def site(monkeypatch, tmp_path):
    with Site(monkeypatch, tmp_path) as site:
        yield site
