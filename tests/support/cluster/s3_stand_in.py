"""Servers that behave as SeaweedFS cannot be made to. They do not check signatures."""

import re
from base64 import b64encode
from contextlib import contextmanager, suppress
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from kvclient.wire import in_background
from kvnode.local.ports import HOST

CHECKSUM = "x-amz-checksum-sha256"


def error(code, message=""):
    return f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"


@contextmanager
def serving(answer, tls=None):
    """Yield the endpoint of a server. `answer` maps a request to a status and a body, or raises OSError to hang up.

    It may set the request's `sent_bytes`, which truncates the reply."""

    class Handler(BaseHTTPRequestHandler):
        sent_bytes = None

        def handle(self):
            with suppress(OSError):
                super().handle()

        def do_GET(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, body = answer(self)
            data = body.encode() if isinstance(body, str) else body
            self.send_response_only(status)
            self.send_header("Content-Length", len(data))
            self.send_header("ETag", '"1"')
            self.end_headers()
            self.wfile.write(data[: self.sent_bytes])

        do_PUT = do_POST = do_HEAD = do_DELETE = do_GET

    with ThreadingHTTPServer((HOST, 0), Handler) as http:
        if tls:
            http.socket = tls.wrap_socket(http.socket, server_side=True)
        in_background(lambda: http.serve_forever(0.02))
        try:
            yield f"{'https' if tls else 'http'}://{HOST}:{http.server_port}"
        finally:
            http.shutdown()


class MemoryBucket:
    """An `answer` for `serving`. Like S3, it accepts any key."""

    def __init__(self):
        self.objects = {}
        self.requests = []  # the method and the path of each
        self.is_locked = False  # As with Object Lock, an upload needs a checksum. Deletions are refused too.
        self.order = sorted
        self.fault = lambda request: None  # may return another reply

    def __call__(self, request):
        self.requests.append((request.command, unquote(request.path)))
        if reply := self.fault(request):
            return reply
        url = urlsplit(request.path)
        key = unquote(url.path[1:].partition("/")[2])
        if request.command == "PUT":
            return self._put(key, request)
        if request.command == "POST":
            return self._delete(re.findall("<Key>(.*?)</Key>", request.body.decode()))
        if request.command == "DELETE":
            self._delete([key])
            return (403, error("AccessDenied")) if self.is_locked else (204, "")
        if not key:
            return self._list(dict(parse_qsl(url.query)))
        return (200, self.objects[key]) if key in self.objects else (404, error("NoSuchKey"))

    def _put(self, key, request):
        if self.is_locked and request.headers[CHECKSUM] != b64encode(sha256(request.body).digest()).decode():
            required = "Content-MD5 OR x-amz-checksum- HTTP header is required"
            return 400, error("InvalidRequest", f"{required} for Put Object requests with Object Lock parameters")
        if key in self.objects and "If-None-Match" in request.headers:
            return 412, error("PreconditionFailed")
        self.objects[key] = request.body
        return 200, ""

    def _delete(self, keys):
        if self.is_locked:
            why = "<Code>AccessDenied</Code><Message>Access Denied because object protected by object lock.</Message>"
            results = [f"<Error><Key>{key}</Key>{why}</Error>" for key in keys]
        else:
            results = [f"<Deleted><Key>{key}</Key></Deleted>" for key in keys]
            for key in keys:
                self.objects.pop(key, None)
        return 200, f"<DeleteResult>{''.join(results)}</DeleteResult>"

    def _list(self, query):
        prefix, entries = query.get("prefix", ""), {}
        for key, data in list(self.objects.items()):
            if not key.startswith(prefix) or key <= query.get("start-after", ""):
                continue
            if "delimiter" in query and (end := key.find("/", len(prefix)) + 1):
                entries[key[:end]] = f"<CommonPrefixes><Prefix>{escape(key[:end])}</Prefix></CommonPrefixes>"
            else:
                details = f"<Size>{len(data)}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                entries[key] = f"<Contents><Key>{escape(key)}</Key>{details}</Contents>"
        keys = self.order(entries)
        if last := query.get("continuation-token"):
            keys = self.order({*keys, last})
            keys = keys[keys.index(last) + 1 :]
        more = f"<NextContinuationToken>{escape(keys[999])}</NextContinuationToken>" if keys[1000:] else ""
        return 200, f"<ListBucketResult>{''.join(entries[key] for key in keys[:1000])}{more}</ListBucketResult>"
