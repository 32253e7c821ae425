"""Tests which saved logs a newer one replaces."""

from dataclasses import replace

from kvnode.admin.recover.folder import Folder
from kvnode.log.mark import RecordEnd
from tests.support.undoing import log


def test_a_log_stays_if_it_starts_earlier_or_is_in_use(tmp_path):
    source = replace(log(*[(1, ("IDENTITY", tmp_path.name.encode()))] * 9), begin=RecordEnd(3))
    for name in ("0-5-00000000.backup", "3-5-00000000.backup", "3-6-00000000.backup", "fetched"):
        (tmp_path / name).touch()
    folder = Folder(tmp_path, tmp_path)
    folder.keep_log(tmp_path / "fetched", source, in_use=str(tmp_path.resolve() / "3-6-00000000.backup"))
    assert sorted(folder.logs().values()) == [(0, 5), (3, 6), (3, 9)]
