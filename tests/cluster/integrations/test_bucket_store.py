"""The archive's store in object storage. A scripted server gives the replies that SeaweedFS cannot be made to give."""

import gc
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from uuid import uuid4

import pytest

from kvclient.wire import in_background
from kvnode.admin.history.archive.stores.opening import open_store
from kvnode.admin.history.archive.stores.store import TIMEOUT_VARIABLE, StoreFailure, StoreRefusal
from kvnode.local.processes import is_stopped
from tests.support.archive_stores import check_store
from tests.support.certificates import Authority
from tests.support.cluster.harness import HANG_S, HOST, eventually, free_ports, node_environment
from tests.support.cluster.s3_server import BUCKET, CLOUD_PREFIXES, SECRET, S3Server, variables_for
from tests.support.cluster.s3_stand_in import serving

LARGE = bytes(8 * 2**20)
TOKEN = "dummySessionToken012"
LOCKED = "<Error><Key>log/1</Key><Code>AccessDenied</Code><Message>It is locked</Message></Error>"
OPERATIONS = {
    "create": lambda store: store.create("log/1", b"x"),
    "upload": lambda store: store.create("log/2", LARGE),
    "read": lambda store: store.read("log/1"),
    "objects": lambda store: dict(store.objects("log")),
    "folders": lambda store: store.folders(),
    "delete": lambda store: store.delete(["log/1"]),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with S3Server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture
def opened(request, monkeypatch):
    """`opened(url, **variables)` opens a store. Without an endpoint, it is in a new folder of SeaweedFS."""
    for name in [name for name in os.environ if name.startswith(CLOUD_PREFIXES)]:
        monkeypatch.delenv(name)

    def open_with(url=None, **variables):
        endpoint = variables.get("AWS_ENDPOINT_URL") or request.getfixturevalue("server").endpoint
        for name, value in (variables_for(endpoint) | variables).items():
            monkeypatch.setenv(name, value)
        return open_store(url or f"s3://{BUCKET}/{uuid4().hex}")

    return open_with


@pytest.fixture
def scripted():
    """`scripted(answer)` returns the endpoint of a server. `answer` maps a request to a status and a body."""
    with ExitStack() as stack:
        yield lambda answer, tls=None: stack.enter_context(serving(answer, tls))


def xml(code, message=""):
    return f"<Error><Code>{code}</Code><Message>{message}</Message><Token-0>{TOKEN}</Token-0></Error>"


@contextmanager
def fails(kind, cause):
    with pytest.raises(kind, match=cause) as caught:
        yield
    message = str(caught.value)
    print(message)
    assert len(message) < 350
    assert not [text for text in ("\n", SECRET, TOKEN) if text in message]


@pytest.mark.parametrize("path", ["a", "b//c/", "with space/é~%20+=[1]"])
def test_a_bucket_is_a_store(opened, path):
    check_store(opened(f"s3://{BUCKET}/{path}"))


def test_a_store_at_the_top_of_a_bucket_sees_the_objects_of_one_below(opened):
    opened(f"s3://{BUCKET}/below").create("log/1", b"x")
    top = opened(f"s3://{BUCKET}/")
    assert top.location == f"s3://{BUCKET}"
    assert "below" in top.folders()
    assert dict(top.objects("below/log")) == {"1": 1}


def test_a_listing_and_a_deletion_span_several_pages(opened):
    store, names = opened(), [f"{number:04}" for number in range(1100)]
    for name in names:
        store.create(f"log/{name}", b"")
    assert list(dict(store.objects("log"))) == names
    assert list(dict(store.objects("log", "0009"))) == names[10:]
    store.delete([f"log/{name}" for name in names])
    assert dict(store.objects("log")) == {}


def test_one_of_several_writers_creates_an_object(opened):
    store = opened()
    with ThreadPoolExecutor(3) as pool:
        assert sum(pool.map(store.create, ["log/1"] * 3, [LARGE] * 3)) == 1
    assert store.read("log/1") == LARGE


def test_given_variables_replace_the_environment_and_leave_it_unchanged(opened, server, scripted):
    opened(AWS_ENDPOINT_URL_S3=scripted(lambda _: (403, "")), AWS_SESSION_TOKEN=TOKEN, AWS_ACCESS_KEY_ID="other")
    before = dict(os.environ)
    check_store(open_store(f"s3://{BUCKET}/given", server.variables()))
    assert os.environ == before


def test_empty_variables_and_final_newlines_are_ignored(opened):
    check_store(opened(AWS_ACCESS_KEY_ID="archiver-key\n", AWS_SECRET_ACCESS_KEY=f"{SECRET}\r\n", AWS_SESSION_TOKEN=""))


@pytest.mark.parametrize("operation", ["create", "read", "objects", "folders", "delete"])
@pytest.mark.parametrize("variable", ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"])
def test_wrong_credentials_are_named(opened, variable, operation):
    with fails(StoreRefusal, f"the credentials are wrong.*{variable}"):
        OPERATIONS[operation](opened(**{variable: TOKEN}))


def test_missing_credentials_are_named(opened):
    nowhere = f"http://{HOST}:{free_ports(1)[0]}"
    with fails(StoreRefusal, "found no credentials.*Set AWS_ACCESS_KEY_ID"):
        opened(AWS_ACCESS_KEY_ID="", AWS_SECRET_ACCESS_KEY="", AWS_METADATA_ENDPOINT=nowhere).folders()
    with fails(StoreRefusal, "Missing SecretAccessKey"):
        opened(AWS_SECRET_ACCESS_KEY="")


@pytest.mark.parametrize("operation", ["create", "upload", "delete"])
def test_a_missing_permission_is_named(opened, operation):
    store = opened(AWS_ACCESS_KEY_ID="reader-key")
    assert store.folders() == []
    with fails(StoreRefusal, "cannot (write to|delete from) .* lack the permission"):
        OPERATIONS[operation](store)


@pytest.mark.parametrize("operation", ["read", "objects", "folders"])
def test_a_missing_bucket_is_not_an_empty_one(opened, operation):
    with fails(StoreRefusal, "s3://missing/prod: the bucket does not exist"):
        OPERATIONS[operation](opened("s3://missing/prod"))


def test_a_bucket_over_its_quota_is_named(opened, server):
    server.shell("s3.bucket.create -name small")
    store = opened("s3://small")
    store.create("log/0", LARGE)
    server.shell("s3.bucket.quota -name small -op set -sizeMB 1")
    eventually(lambda: "read only" in server.shell("s3.bucket.quota.enforce -apply"), "the quota applies", poll_s=1)
    with fails(StoreFailure, "the bucket is full"):
        store.create("log/1", b"x")
    assert store.read("log/0") == LARGE


def test_an_unreachable_endpoint_is_named_and_a_failed_upload_is_freed(opened):
    address = f"{HOST}:{free_ports(1)[0]}"
    store = opened(AWS_ENDPOINT_URL=f"http://{address}")
    with fails(StoreFailure, f"{address} failed: Connection refused"):
        store.folders()
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(3):
            with suppress(StoreFailure):
                store.create("log/1", bytes(len(LARGE)))
        assert tracemalloc.get_traced_memory()[0] < 2 * len(LARGE)
    finally:
        tracemalloc.stop()
        gc.enable()


def test_a_frozen_server_is_named_and_the_store_works_again_afterwards(opened, server, monkeypatch):
    monkeypatch.setenv(TIMEOUT_VARIABLE, "3")
    store = opened()
    server.process.send_signal(signal.SIGSTOP)
    try:
        eventually(lambda: is_stopped(server.process.pid), "SeaweedFS is stopped")
        for future in [in_background(lambda each=each: each(store)) for each in OPERATIONS.values()]:
            with fails(StoreFailure, "does not respond"):
                future.result(HANG_S)
    finally:
        server.process.send_signal(signal.SIGCONT)
    assert store.create("log/3", b"x")


def test_a_slow_upload_succeeds_and_only_the_first_is_sent_twice(opened, scripted, monkeypatch):
    uploads = []

    def answer(request):
        if request.command == "HEAD":
            return 404, ""
        uploads.append(request.path[-1])
        time.sleep(3)
        return 200, ""

    monkeypatch.setenv(TIMEOUT_VARIABLE, "2.5s")
    store = opened(AWS_ENDPOINT_URL=scripted(answer))
    assert store.create("log/1", LARGE)
    assert store.create("log/2", LARGE)
    assert uploads == ["1", "1", "2"]


@pytest.mark.parametrize(
    "call", ["create('a', b'')", "read('a')", "objects('a').__next__()", "folders()", "delete(['a'])"]
)
def test_a_signal_interrupts_a_request(opened, scripted, call):
    asked, over = threading.Event(), threading.Event()
    opened(AWS_ENDPOINT_URL=scripted(lambda _: (asked.set(), over.wait(), (500, ""))[-1]))
    code = f"""
import signal, sys
from kvnode.admin.history.archive.stores import opening
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
opening.open_store("s3://{BUCKET}", timeout_s=3600).{call}
"""
    with subprocess.Popen([sys.executable, "-c", code], env=node_environment()) as process:
        try:
            assert asked.wait(HANG_S)
            process.terminate()
            assert process.wait(HANG_S) == 7
        finally:
            process.kill()
            over.set()


def test_tls_mistakes_are_named_and_a_private_ca_can_be_trusted(opened, server, scripted, tmp_path):
    with fails(StoreRefusal, "does not speak TLS"):
        opened(AWS_ENDPOINT_URL=server.endpoint.replace("http", "https")).folders()
    authority, context = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.member("A"))
    endpoint = scripted(lambda _: (200, "data"), context)
    with fails(StoreRefusal, "is not trusted .*SSL_CERT_FILE"):
        opened(AWS_ENDPOINT_URL=endpoint).read("a")
    assert opened(AWS_ENDPOINT_URL=endpoint, SSL_CERT_FILE=str(authority.ca_file)).read("a") == b"data"


@pytest.mark.parametrize(
    ("operation", "status", "body", "kind", "cause"),
    [
        ("folders", 400, xml("ExpiredToken"), StoreRefusal, "have expired"),
        ("folders", 301, xml("PermanentRedirect"), StoreRefusal, "Set AWS_REGION"),
        ("read", 400, xml("AuthorizationHeaderMalformed", "region: use 'eu-1'"), StoreRefusal, "AWS_REGION.*eu-1"),
        ("read", 403, xml("RequestTimeTooSkewed"), StoreRefusal, "clock"),
        ("read", 403, xml("InvalidObjectState"), StoreRefusal, "cold storage"),
        ("read", 400, xml("Odd", f"{TOKEN} and {SECRET}"), StoreRefusal, r"rejected.*\$AWS_SESSION_TOKEN"),
        ("read", 404, "<html>no backend</html>", StoreRefusal, "AWS_ENDPOINT_URL"),
        ("folders", 200, "<html><p>Log in</html>", StoreRefusal, "not that of an object store"),
        ("create", 403, xml("QuotaExceeded"), StoreFailure, ": the bucket is full"),
        ("create", 507, "", StoreFailure, ": the bucket is full"),
        ("create", 400, xml("RequestTimeout"), StoreFailure, "RequestTimeout"),
        ("create", 503, xml("SlowDown"), StoreFailure, "503 SlowDown"),
        ("delete", 200, f"<DeleteResult>{LOCKED}</DeleteResult>", StoreRefusal, "lack the permission"),
    ],
)
def test_the_errors_of_other_services_are_named(opened, scripted, operation, status, body, kind, cause):
    store = opened(f"s3://{BUCKET}", AWS_ENDPOINT_URL=scripted(lambda _: (status, body)), AWS_SESSION_TOKEN=TOKEN)
    with fails(kind, cause):
        OPERATIONS[operation](store)


def test_a_conflict_does_not_count_as_an_existing_object(opened, scripted):
    endpoint = scripted(lambda each: (409, xml("ConditionalRequestConflict")) if each.command == "PUT" else (404, ""))
    with fails(StoreFailure, "interfered"):
        opened(AWS_ENDPOINT_URL=endpoint).create("log/1", b"x")


def test_a_service_without_conditional_writes_gets_plain_ones(opened, scripted):
    stored = []

    def answer(request):
        if "If-None-Match" in request.headers:
            return 501, xml("NotImplemented")
        if request.command == "PUT":
            stored.append(request.path)
        return 200 if request.path in stored else 404, ""

    store = opened(AWS_ENDPOINT_URL=scripted(answer))
    assert [store.create("log/1", b"x") for _ in range(2)] == [True, False]
    assert len(stored) == 1
    check_store(opened(AWS_CONDITIONAL_PUT="disabled"))


def test_google_gets_conditional_writes_and_every_deletion(opened, scripted):
    seen = set()

    def answer(request):
        seen.add((request.command, request.path, request.headers["x-goog-if-generation-match"]))
        return (200, "") if request.command == "PUT" else (404, xml("NoSuchKey"))

    store = opened("gs://b", GOOGLE_BASE_URL=scripted(answer), GOOGLE_ALLOW_HTTP="true", GOOGLE_BEARER_TOKEN=TOKEN)
    assert store.create("a", b"x")
    assert store.read("a") is None
    store.delete([str(number) for number in range(12)])
    assert seen >= {("PUT", "/b/a", "0"), *(("DELETE", f"/b/{number}", None) for number in range(12))}
    with fails(StoreRefusal, "GOOGLE_APPLICATION_CREDENTIALS"):
        opened("gs://b", GOOGLE_BEARER_TOKEN="", GOOGLE_APPLICATION_CREDENTIALS=f'{{"private_key": "{SECRET}"}}')


def test_an_error_of_azure_does_not_show_the_signature_in_the_url(opened, scripted):
    store = opened(
        "az://b",
        AZURE_STORAGE_ENDPOINT=scripted(lambda each: (404, xml(each.path.partition("?")[0].removeprefix("/b/")))),
        AZURE_ALLOW_HTTP="true",
        AZURE_STORAGE_ACCOUNT_NAME="account",
        AZURE_STORAGE_SAS_TOKEN=f"sv=1&sig={TOKEN}",
    )
    assert store.read("BlobNotFound") is None
    with fails(StoreRefusal, "the bucket does not exist"):
        store.read("ContainerNotFound")
