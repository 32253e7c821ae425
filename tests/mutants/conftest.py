"""The workspace that all mutants of one pytest process share."""

from contextlib import closing

import pytest

from tests.mutants.tree import Children
from tests.mutants.workspace import Workspace


@pytest.fixture(scope="session")
def workspace():
    with closing(Workspace(Children())) as made:
        yield made
