"""Measuring the disk while the checkpoint process works on it."""

import pytest

from kvnode.log.checkpoint import DIRECTORY
from kvnode.log.files import RealFiles
from kvnode.log.space import MIB, measure_space


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_partial_checkpoint_that_is_deleted_during_a_measurement_counts_once(tmp_path, is_deleted_first):
    partial = tmp_path / DIRECTORY / "1.tmp"
    partial.parent.mkdir()
    partial.write_bytes(bytes(MIB))

    class Racing(RealFiles):
        def disk_space(self, path):
            free = 0 if partial.exists() and not is_deleted_first else MIB
            partial.unlink(missing_ok=True)
            return free, 16 * MIB

    space = measure_space(Racing(), tmp_path, [])
    assert space.free + space.unfinished == MIB
