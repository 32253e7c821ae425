"""How long a reader waits for its store. tests/cluster/integrations/test_bucket_faults.py has real requests."""

from math import inf

import pytest

from kvnode.admin.history.archive.stores import patient
from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.admin.history.archive.stores.store import StoreFailure, StoreRefusal, StoreUnreachable
from tests.support.archive_stores import check_store
from tests.support.cli.virtual_tools import SkippingClock, finished


class Outage(DirectoryStore, SkippingClock):
    """A store whose listings raise `error` until `end_s`, and its clock. `reader` waits for it."""

    def __init__(self, path):
        DirectoryStore.__init__(self, path)
        SkippingClock.__init__(self)
        self.error, self.end_s, self.notes = StoreFailure, 0, []
        self.reader = patient.PatientStore(self, self.notes.append, self)

    def in_background(self, work):
        return finished(work)

    def objects(self, folder, after=""):
        for each in super().objects(folder, after):
            if self.now_s() < self.end_s:
                raise self.error("the cause")
            yield each


@pytest.fixture
def outage(tmp_path):
    for name in "12345":
        (tmp_path / name).touch()
    return Outage(tmp_path)


def test_a_patient_store_is_a_store(tmp_path):
    check_store(Outage(tmp_path).reader)


def test_a_listing_continues_after_each_outage(outage, monkeypatch):
    monkeypatch.setattr(patient, "PAGE_OBJECTS", 2)
    names = ""
    for name, _ in outage.reader.objects(""):
        names += name
        outage.error, outage.end_s = StoreUnreachable, outage.now_s() + 290
    assert (names, outage.now_s()) == ("12345", 580)


@pytest.mark.parametrize(
    ("error", "waited_s", "notes"), [(StoreFailure, 300, 11), (StoreUnreachable, 0, 0), (StoreRefusal, 0, 0)]
)
def test_a_first_request_is_repeated_only_if_the_service_says_that_it_has_failed(outage, error, waited_s, notes):
    outage.error, outage.end_s = error, inf
    with pytest.raises(error, match="the cause"):
        list(outage.reader.objects(""))
    assert outage.now_s() == waited_s
    assert outage.notes == ["waiting for the bucket, for up to 5 minutes: the cause"] * notes
