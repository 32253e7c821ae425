"""Turns an error of obstore into one short cause.

obstore has only a text: a summary with the request's URL and the whole response, and then a dump of Rust values. The
URL and the response can contain tokens, so only the host, the status and the service's code and message are repeated.
"""

from __future__ import annotations

import re

from kvnode.admin.errors import Failure
from kvnode.admin.history.archive.stores.services import Service
from kvnode.admin.history.archive.stores.store import (
    TIMEOUT_VARIABLE,
    StoreFailure,
    StoreRefusal,
    StoreUnreachable,
    StrayKey,
)

DETAIL_CHARACTERS_MAX = 200
_NO_CREDENTIALS = r"/latest/(api/token|meta-data)|/computeMetadata/|/metadata/identity/"
_STRAY_KEY = r'(?s)^Encountered object with invalid path: [^"]*"(.*?)"(?: contained empty|: Encountered illegal)'
_FULL = r"Quota|StorageFull|[Cc]ap exceeded|^507"
_MISTAKES = {
    r"NoSuchBucket|ContainerNotFound": "the bucket does not exist. Create it, or correct its name",
    r"ExpiredToken|TokenRefreshRequired": "the credentials have expired",
    r"RequestTimeTooSkewed": "this machine's clock differs too much from the service's",
    r"^301|IllegalLocation|InvalidRegion|Malformed.*region": "the bucket is in another region. Set AWS_REGION",
    r"InvalidAccessKeyId|SignatureDoesNotMatch|InvalidToken|AuthenticationFailed|invalid_grant|^401": (
        "the credentials are wrong. Check {credentials}"
    ),
    r"InvalidObjectState|BlobArchived": "the object is in cold storage. Restore it in the bucket first",
    r"(?i)protected by object lock|WORM|RetentionPolicyNotMet|BlobImmutable": "the bucket has locked the object",
    r"AccessDenied|^403": "the credentials lack the permission",
    r"^40[45]": "{host} does not know the bucket. Check its name and {endpoint}",
    r"^400(?! RequestTimeout| IncompleteBody)": "{host} rejected the request",
}
"""Patterns for `STATUS CODE: MESSAGE`. The first that matches applies."""


def explain(error: Exception, service: Service) -> tuple[type[Failure], str]:
    """Return the class of error to raise, and the cause."""
    summary, _, dump = str(error).partition("\n\nDebug source:")
    if key := _find(_STRAY_KEY, summary):
        return StrayKey, (
            f"the bucket has a key that starts with {key!r}. A key with `//`, a folder `.` or `..`, or a control "
            "character cannot be listed. It is not part of the archive, so delete or rename it"
        )
    host = _find(r"https?://(?:[^/\s]*@)?([^/?\s]+)", summary) or "the service"
    names = {"host": host, "credentials": service.credentials, "endpoint": service.endpoints[0]}
    if re.search(_NO_CREDENTIALS, summary):
        return StoreRefusal, f"found no credentials in the environment or at {host}. Set {service.credentials}"
    if response := _response(summary):
        detail = f" ({service.redact(response)[:DETAIL_CHARACTERS_MAX]})"
        if re.search(_FULL, response):
            return StoreFailure, f"the bucket is full{detail}"
        for pattern, cause in _MISTAKES.items():
            if re.search(pattern, response):
                return StoreRefusal, cause.format_map(names) + detail
        may_be_full = response.startswith("500") and "performing PUT" in summary  # SeaweedFS says no more.
        return StoreFailure, f"{host} failed{', or the bucket is full' if may_be_full else ''}{detail}"
    if reason := _find(r"InvalidCertificate\(\s*(\w+)", dump):
        return StoreRefusal, f"the certificate of {host} is not trusted ({reason}). SSL_CERT_FILE can name its CA"
    if "InvalidContentType" in dump:
        return StoreRefusal, f"{host} does not speak TLS. Check {service.endpoints[0]}"
    if is_timeout(error):
        return StoreUnreachable, f"{host} does not respond. If it is only slow, raise {TIMEOUT_VARIABLE}"
    if "dns error" in dump:
        return StoreUnreachable, f"cannot resolve {host}"
    if "HttpError" in dump:
        reason = _find(r'message: "([^"]+)"', dump) or "it was closed"
        return StoreUnreachable, f"the connection to {host} failed: {reason}"
    if "Content-Range" in summary:  # obstore has tried to resume a download, but the service ignores ranges.
        return StoreUnreachable, "the download was interrupted"
    if re.search("InvalidListResponse|MissingEtag", dump):
        return StoreRefusal, f"the reply is not that of an object store. Check {service.endpoints[0]}"
    # A setting is invalid. A key may have been given in place of a file's name, so JSON is cut off too.
    reason = re.split(r"[\n{?]", service.redact(re.sub(r"^Generic \w+ error: ", "", summary)))[0]
    reason = reason[:DETAIL_CHARACTERS_MAX].rstrip(" .:")
    return StoreRefusal, f"{reason}. Check {service.credentials}, and the other {service.prefix} variables"


def is_absent(error: FileNotFoundError) -> bool:
    """Return whether the object is missing. The status 404 may also be about the bucket, or come from a proxy."""
    return _response(str(error)).startswith(("404 NoSuchKey", "404 BlobNotFound"))


def is_timeout(error: Exception) -> bool:
    return re.search(r"kind: Timeout|\bTimedOut\b", str(error)) is not None


def is_disconnection(error: Exception) -> bool:
    """Return whether the service accepted the connection, and closed it without a reply."""
    return re.search(r"kind: (Request|Interrupted|Unknown),", str(error)) is not None and not is_timeout(error)


def needs_checksum(error: Exception) -> bool:
    return re.match(r"400 .*(content-?md5|x-amz-checksum)", _response(str(error)), re.IGNORECASE) is not None


def is_unsupported(error: Exception) -> bool:
    """Return whether the service, or AWS_CONDITIONAL_PUT=disabled, rejects a conditional write as such."""
    rejection = r"501|400 (NotImplemented|.*If-None-Match)"
    return isinstance(error, NotImplementedError) or re.match(rejection, _response(str(error))) is not None


def _response(text: str) -> str:
    """Return `STATUS CODE: MESSAGE`, or as much as there is of it."""
    if "redirect without LOCATION" in text:
        return "301 Moved Permanently"
    status = _find(r"status code: (\d+)", text)
    code = _find(r'(?:<Code>|\(code: |"error": ?")([\w.]+)', text) or _find(r"status code: \d+ ([\w ]+)", text)
    message = _find(r"<Message>([^<\n]+)", text) or _find(r"failed for key .*?: (.*) \(code: ", text)
    return f"{status} {code}: {message}".strip(" :.")


def _find(pattern: str, text: str) -> str:
    return found[1] if (found := re.search(pattern, text)) else ""
