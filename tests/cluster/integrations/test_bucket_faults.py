"""The tools with a bucket that throttles, stalls, locks its objects or holds stray keys."""

import json
import os
import shutil
import threading
import time
from collections import Counter
from itertools import islice

import pytest

from kvnode.admin.archive.pruning import MERGE_MS
from kvnode.admin.history.archive.stores import patient
from kvnode.admin.history.archive.stores.opening import open_store
from kvnode.admin.history.archive.stores.store import TIMEOUT_VARIABLE, StoreFailure, StoreRefusal
from tests.support.archive_stores import check_store
from tests.support.cli.running import NEW
from tests.support.cli.virtual_tools import SkippingClock, VirtualTools
from tests.support.cluster.harness import HANG_S, HOST, free_ports
from tests.support.cluster.s3_server import CLOUD_PREFIXES, variables_for
from tests.support.cluster.s3_stand_in import CHECKSUM, MemoryBucket, error, serving
from tests.support.small_cluster import led_by

URL = "s3://backups/prod"
SLOW_DOWN = 503, error("SlowDown", "Please reduce your request rate.")
NAMES = [f"{number:04}" for number in range(2500)]


@pytest.fixture(autouse=True)
def bucket(monkeypatch):
    for name in [name for name in os.environ if name.startswith(CLOUD_PREFIXES)]:
        monkeypatch.delenv(name)
    with serving(bucket := MemoryBucket()) as endpoint:
        for name, value in variables_for(endpoint).items():
            monkeypatch.setenv(name, value)
        yield bucket


@pytest.fixture
def tools(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return VirtualTools(monkeypatch, led_by("A", "A"))


def archive(tools, options=""):
    """Archive a write, and return the digest of the data."""
    client = tools.cluster.client("A")
    client.wait_for("INCR count")
    tools.run(f"archive {URL} --once {options}")
    return client.wait_for("DEBUG DIGEST").decode()


def verified(tools):
    return json.loads(tools.run(f"verify {URL} --json"))["digest"]


def hang_up(request):
    raise OSError


def truncate(request):
    request.sent_bytes = 20


# Patience


@pytest.mark.parametrize("fault", [lambda _: SLOW_DOWN, hang_up, truncate], ids=["throttled", "closed", "truncated"])
@pytest.mark.parametrize("command", [f"verify {URL}", f"restore {URL} {' '.join(NEW)}"], ids=["verify", "restore"])
def test_a_reader_waits_for_the_bucket_and_repeats_only_the_request_that_failed(tools, bucket, command, fault):
    archive(tools)
    digest, last = archive(tools), max(key for key in bucket.objects if key.endswith(".log"))

    def other_requests():
        requests, bucket.requests = bucket.requests, []
        return Counter(path for _, path in requests if not path.endswith(last))

    bucket.requests.clear()
    tools.run(command)
    undisturbed = other_requests()
    shutil.rmtree("data", ignore_errors=True)
    end_s = tools.now_s() + 3
    bucket.fault = lambda request: request.path.endswith(last) and tools.now_s() < end_s and fault(request)
    output = tools.run(command)
    assert digest in output
    assert output.count("waiting for the bucket") == 1
    assert other_requests() == undisturbed


@pytest.mark.parametrize("fault", [lambda _: SLOW_DOWN, truncate], ids=["throttled", "truncated"])
def test_a_listing_continues_at_the_page_that_failed(bucket, fault):
    bucket.objects = {f"prod/log/{name}": b"" for name in NAMES}
    bucket.fault = lambda request: "continuation-token" in request.path and fault(request)
    store = patient.PatientStore(open_store(URL), print, SkippingClock())
    assert [name for name, _ in store.objects("log")] == NAMES
    assert sum("continuation-token" not in path for _, path in bucket.requests) == 3


def test_a_listing_may_take_12_seconds(tools, bucket):
    digest, delays_s = archive(tools), iter([12])
    bucket.fault = lambda _: time.sleep(next(delays_s, 0))
    assert verified(tools) == digest


def test_a_reader_says_that_it_waits_for_a_slow_reply(bucket, monkeypatch):
    monkeypatch.setattr(patient, "SLOW_S", 0.01)
    notes, noted = [], threading.Event()
    bucket.fault = lambda _: not noted.wait(HANG_S)
    store = patient.PatientStore(open_store(URL), lambda text: (notes.append(text), noted.set()), SkippingClock())
    assert store.folders() == []
    assert notes == [f"waiting for {URL}, which is slow to reply"]


@pytest.mark.parametrize("command", ["verify", "inspect-log"])
def test_a_timeout_names_the_variable_that_sets_it(tools, bucket, monkeypatch, command):
    monkeypatch.setenv(TIMEOUT_VARIABLE, "0.1")
    bucket.fault = lambda _: time.sleep(5)
    assert f"does not respond. If it is only slow, raise {TIMEOUT_VARIABLE}" in tools.run(f"{command} {URL}", 1)


def test_the_timeout_is_not_taken_for_a_misspelled_setting(tools, monkeypatch):
    monkeypatch.setenv(TIMEOUT_VARIABLE, "60")
    assert TIMEOUT_VARIABLE not in tools.run(f"archive {URL} --once --cluster A={tools.address('A')}")


def test_a_reader_does_not_wait_with_wrong_credentials_or_a_wrong_endpoint(tools, bucket, monkeypatch):
    bucket.fault = lambda _: (403, error("SignatureDoesNotMatch"))
    assert "the credentials are wrong" in tools.run(f"verify {URL}", 2)
    assert len(bucket.requests) == 1
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{HOST}:{free_ports(1)[0]}")
    assert "Connection refused" in tools.run(f"verify {URL}", 1)
    assert tools.waited_s == 0


# Listings


def test_an_abandoned_listing_costs_one_request(bucket):
    bucket.objects = {f"prod/log/{name}": b"" for name in NAMES}
    assert list(islice(open_store(URL).objects("log", "0100"), 2)) == [("0101", 0), ("0102", 0)]
    assert len(bucket.requests) == 1


def test_an_unordered_listing_is_sorted(bucket):
    bucket.objects = {f"prod/log/{name}": b"" for name in NAMES}
    bucket.order = lambda keys: sorted(keys, key=lambda key: key[::-1])
    assert list(dict(open_store(URL).objects("log"))) == NAMES


def test_a_listing_is_refused_if_it_turns_out_to_have_skipped_names(bucket):
    bucket.objects = {f"prod/log/{name}": b"" for name in NAMES}
    bucket.order = lambda keys: sorted(keys)[1:] + sorted(keys)[:1]
    with pytest.raises(StoreRefusal, match="out of order"):
        list(open_store(URL).objects("log"))


@pytest.mark.parametrize("folder", ["", "log/", "{}/", "{}/log/", "{}/checkpoints/", "other/"])
@pytest.mark.parametrize("name", ["", "/", "/x", "./x", "../x", "\tx"])
def test_a_stray_key_is_ignored(tools, bucket, folder, name):
    archive(tools)
    stray = f"prod/{folder.format(min(bucket.objects).split('/')[1])}{name}"
    bucket.objects[stray] = b"stray"
    assert archive(tools, "--keep 1d") == verified(tools)
    assert stray in bucket.objects


def test_a_stray_key_hides_no_folder(bucket):
    bucket.objects = dict.fromkeys(["prod//x", "prod/00/1", "prod/a", "prod/b-c/1", "prod/b0/1", "prod/z"], b"")
    bucket.objects |= {f"prod/b/{name}": b"" for name in NAMES}
    assert open_store(URL).folders() == ["00", "b", "b-c", "b0"]


@pytest.mark.parametrize("name", ["{}/log/old//x", "{}/checkpoints/a/../b", "{}/log/a\nb", 'a"\tb'])
def test_a_stray_key_that_cannot_be_skipped_is_named(tools, bucket, name):
    archive(tools)
    stray = f"prod/{name.format(min(bucket.objects).split('/')[1])}"
    bucket.objects[stray] = b""
    output = tools.run(f"verify {URL}", 2)
    assert f"a key that starts with {stray!r}" in output
    assert "AWS_" not in output


# Object Lock


def test_a_locked_bucket_holds_an_archive(tools, bucket):
    bucket.is_locked = True
    archive(tools)
    assert archive(tools) == verified(tools)


def test_uploads_go_on_after_a_locked_bucket_has_refused_a_deletion(tools, bucket, monkeypatch):
    bucket.is_locked = True
    for _ in range(2):
        archive(tools)
    monkeypatch.setattr(tools, "wall_ms", lambda: VirtualTools.wall_ms(tools) + MERGE_MS)
    assert "merging is postponed" in tools.run(f"archive {URL} --once")
    assert archive(tools) == verified(tools)


def test_only_the_first_upload_to_a_locked_bucket_is_sent_twice_and_a_refused_deletion_is_named(bucket):
    bucket.is_locked, store = True, open_store(URL)
    assert [store.create(name, b"x") for name in "121"] == [True, True, False]
    assert [path[-1] for method, path in bucket.requests if method == "PUT"] == list("1121")
    with pytest.raises(StoreRefusal, match=r"cannot delete.*the bucket has locked the object"):
        store.delete(["1"])


def test_a_locked_bucket_may_hang_up_on_a_large_upload_instead_of_replying(bucket):
    bucket.is_locked = True
    bucket.fault = lambda request: CHECKSUM not in request.headers and hang_up(request)
    assert open_store(URL).create("1", bytes(2**20))


@pytest.mark.parametrize("rejection", [(400, error("InvalidArgument", CHECKSUM)), (501, error("NotImplemented"))])
def test_a_service_that_rejects_checksums_works_even_after_it_has_hung_up(bucket, monkeypatch, rejection):
    def fault(request):
        if CHECKSUM in request.headers:
            return rejection
        if request.command == "PUT":
            conditions.add(request.headers["If-None-Match"])
        return len(request.body) == 2**20 and hang_up(request)

    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")  # obstore always sends a checksum with those.
    bucket.fault, store, conditions = fault, open_store(URL), set()
    with pytest.raises(StoreFailure, match="the connection to"):
        store.create("1", bytes(2**20))
    check_store(store)
    assert conditions == {"*"}
