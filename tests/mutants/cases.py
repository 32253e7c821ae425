"""Each mutant as a test, so that the long run records and resumes it. pytest collects this file only by its path."""

from collections import defaultdict

import pytest

from tests.mutants.patch import PatchError, read_patches
from tests.mutants.trial import SEEDS_MAX, SEEDS_S_MAX, check_unchanged, try_mutant

pytestmark = pytest.mark.timeout(SEEDS_S_MAX)

MUTANTS = []
GROUPS = defaultdict(list)
for patch in read_patches().values():
    try:
        marker = "in_process" if patch.is_in_process else "system"
        GROUPS[patch.file.parent.name, marker].append(patch)
    except PatchError:  # Its own test reports this.
        marker = "in_process"
    MUTANTS.append(pytest.param(patch, id=patch.name, marks=getattr(pytest.mark, marker)))


@pytest.mark.parametrize(
    ("area", "marker"), [pytest.param(area, marker, marks=getattr(pytest.mark, marker)) for area, marker in GROUPS]
)
def test_unmodified_copy_passes(workspace, area, marker):
    check_unchanged(workspace, GROUPS[area, marker])


@pytest.mark.parametrize("patch", MUTANTS)
def test_mutant_is_caught(workspace, patch):
    verdict = try_mutant(workspace, patch, SEEDS_MAX)
    if not verdict.is_caught:
        pytest.fail(str(verdict), pytrace=False)
