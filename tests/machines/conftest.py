"""Keeps these tests out of every run that does not ask for them, and builds the guests' disk once."""

import pytest

from tests.machines.image import build_disk, missing_requirements


def pytest_ignore_collect(config):
    """pytest still collects a file that its command line names."""
    return None if "machines" in (config.getoption("suite") or ()) else True


@pytest.fixture(scope="session", autouse=True)
def _requirements():
    if missing := missing_requirements():
        pytest.exit(f"The tests on whole machines need: {', '.join(missing)}.", returncode=2)


@pytest.fixture(scope="session")
def disk(tmp_path_factory):
    return build_disk(tmp_path_factory.mktemp("disk"))
