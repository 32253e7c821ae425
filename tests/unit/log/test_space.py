"""Measuring the disk while the checkpoint process works on it."""

import pytest

from kvnode.log.checkpoint import DIRECTORY, RECEIVED, checkpoint_path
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


def test_a_checkpoint_that_is_finished_during_a_measurement_has_its_own_size(tmp_path):
    class Racing(RealFiles):
        def listdir(self, path):
            names = super().listdir(path)
            seq = len(names) + 1
            checkpoint_path(tmp_path, seq).write_bytes(bytes(seq))
            return names

    (tmp_path / DIRECTORY).mkdir()
    checkpoint_path(tmp_path, 99, RECEIVED).touch()
    (tmp_path / DIRECTORY / "100.checkpoint").touch()
    space = measure_space(Racing(), tmp_path, [])
    assert space.checkpoint == space.seq > 0
