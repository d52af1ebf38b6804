"""AWS Signature Version 4, as S3 uses it in headers, presigned URLs and POST forms."""

import hashlib
import re
from collections.abc import Mapping
from datetime import datetime
from functools import lru_cache
from itertools import product
from operator import itemgetter
from urllib.parse import quote_from_bytes, unquote_to_bytes

from callfs.web.s3.auth.claims import (
    AMZ_PREFIX,
    MAX_SKEW_SECONDS,
    MAX_URL_SECONDS,
    Claim,
    Scope,
    check_expiry,
    check_skew,
    parse_request_date,
    signed_value,
)
from callfs.web.s3.errors import S3Error
from callfs.web.semantics.dates import SECOND, rfc3339
from callfs.web.semantics.representation import header_text, header_value
from callfs.web.server.http.request_head import RequestHead

ALGORITHM = "AWS4-HMAC-SHA256"
PAYLOAD_HEADER = "x-amz-content-sha256"
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
EMPTY_SHA256 = hashlib.sha256().hexdigest()
_FREE_TEXT = ("content-disposition:", "x-amz-meta-")
URL_PARAMETERS = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Signature",
    "X-Amz-Date",
    "X-Amz-SignedHeaders",
    "X-Amz-Expires",
)
FORM_FIELDS = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")

_BAD_HEADER = "AuthorizationHeaderMalformed"
_BAD_URL = "AuthorizationQueryParametersError"
_HEADER_FIELDS = {"Credential", "SignedHeaders", "Signature"}
_USUAL_HEADER = re.compile(ALGORITHM + r" Credential=([^, ]+), ?SignedHeaders=([^, ]+), ?Signature=([^, ]+)")
_CREDENTIAL = re.compile(r"([^/]+)/(([0-9]{8})/[!-.0-~]{0,64}/([^/]*)/aws4_request)")
_TIME = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_CANONICAL_PATH = re.compile(r"[A-Za-z0-9\-._~/]*")
_CANONICAL_TEXT = re.compile(r"[A-Za-z0-9\-._~]*")
_BLANKS = re.compile(r"[ \t]+")


def header_claim(head: RequestHead, authorization: str, now: int, body_sha256: str = EMPTY_SHA256) -> Claim:
    """
    Parse the signature in an ``Authorization`` header that starts with :data:`ALGORITHM`.

    :param body_sha256: the hash of the body, for a request without :data:`PAYLOAD_HEADER`.
    """
    usual = _USUAL_HEADER.fullmatch(authorization)
    credential, names, signature = usual.groups() if usual else _header_fields(authorization)
    headers = head.headers
    time = headers.get("x-amz-date") or headers.get("date", "")
    signed_at = _parse_time(time)
    if signed_at is None and (signed_at := parse_request_date(time)) is not None:
        time = re.sub("[-:]", "", rfc3339(signed_at)[:19]) + "Z"
    check_skew(signed_at, now)
    access_key, scope = _parse_credential(credential, time, _BAD_HEADER)
    payload = headers.get(PAYLOAD_HEADER)
    if payload is None and PAYLOAD_HEADER in names:
        raise S3Error("InvalidRequest", f"Missing required header for this request: {PAYLOAD_HEADER}")
    texts = _strings_to_sign(head, scope, names, body_sha256 if payload is None else payload, payload is None)
    return Claim(access_key, signature, texts, scope.sign, scope)


def _header_fields(authorization: str) -> tuple[str, ...]:
    pairs = [each.strip(" \t").partition("=") for each in authorization.removeprefix(ALGORITHM).split(",")]
    fields = {name: value for name, _, value in pairs if value}
    if len(pairs) != len(_HEADER_FIELDS) or fields.keys() != _HEADER_FIELDS:
        raise S3Error(_BAD_HEADER, "the Authorization header needs exactly Credential, SignedHeaders and Signature")
    return fields["Credential"], fields["SignedHeaders"], fields["Signature"]


def url_claim(head: RequestHead, query: dict[str, str], now: int) -> Claim:
    """Parse the signature of a presigned URL, and remove its parameters from the query."""
    algorithm, credential, signature, time, names, seconds = (query.pop(name, "") for name in URL_PARAMETERS)
    if not (algorithm and credential and signature and time and names and seconds):
        raise S3Error(_BAD_URL, f"a presigned URL needs the parameters {', '.join(URL_PARAMETERS)}")
    if algorithm != ALGORITHM:
        raise S3Error(_BAD_URL, f"X-Amz-Algorithm must be {ALGORITHM}")
    signed_at = _timestamp(time, _BAD_URL)
    if not re.fullmatch("[0-9]{1,6}", seconds) or int(seconds) > MAX_URL_SECONDS:
        raise S3Error(_BAD_URL, f"X-Amz-Expires must be from 0 to {MAX_URL_SECONDS} seconds, which is a week")
    access_key, scope = _parse_credential(credential, time, _BAD_URL)
    if signed_at > now + MAX_SKEW_SECONDS * SECOND:
        raise S3Error("AccessDenied", "Request is not valid yet")
    check_expiry(signed_at + int(seconds) * SECOND, now)
    if PAYLOAD_HEADER in names.split(";"):
        payload = head.headers.get(PAYLOAD_HEADER, "")
    else:
        payload = query.get("X-Amz-Content-Sha256", UNSIGNED_PAYLOAD)
    return Claim(access_key, signature, _strings_to_sign(head, scope, names, payload), scope.sign, scope)


def form_claim(fields: Mapping[str, str]) -> Claim:
    """Parse the signature of a POST form that has a policy and all of :data:`FORM_FIELDS`."""
    if fields["x-amz-algorithm"] != ALGORITHM:
        raise S3Error("InvalidArgument", f"x-amz-algorithm must be {ALGORITHM}")
    _timestamp(fields["x-amz-date"], "InvalidArgument")
    access_key, scope = _parse_credential(fields["x-amz-credential"], fields["x-amz-date"], "InvalidArgument")
    return Claim(access_key, fields["x-amz-signature"], [fields["policy"].encode()], scope.sign, scope)


def _timestamp(time: str, code: str) -> int:
    signed_at = _parse_time(time)
    if signed_at is None:
        raise S3Error(code, "X-Amz-Date must be a time in UTC like 20260131T081500Z")
    return signed_at


@lru_cache(64)
def _parse_time(time: str) -> int | None:
    try:
        return int(datetime.fromisoformat(time).timestamp()) * SECOND if _TIME.fullmatch(time) else None
    except ValueError, OverflowError:
        return None


@lru_cache(256)
def _parse_credential(credential: str, time: str, code: str) -> tuple[str, Scope]:
    """Return the access key ID and the scope. ``code`` is the error code for a malformed credential."""
    match = _CREDENTIAL.fullmatch(credential)
    if match is None:
        raise S3Error(code, "the credential must have the form ACCESS-KEY-ID/YYYYMMDD/REGION/s3/aws4_request")
    access_key, scope, day, service = match.groups()
    if service in ("iam", "sts"):
        raise S3Error("NotImplemented", "IAM and STS are not supported; create keys with 'callfs key create --s3'")
    if service != "s3":
        raise S3Error(code, "the credential must name the service s3")
    if not time.startswith(day):
        raise S3Error(code, "the credential's date is not that of the request")
    return access_key, Scope(scope, time)


def _strings_to_sign(
    head: RequestHead, scope: Scope, names: str, payload: str, is_curl: bool = False
) -> list[bytes]:
    """Return the text that Amazon documents, and those of clients that spell the same request differently."""
    rest = f"{_canonical_headers(head, names)}\n{names}\n{payload}"
    if not head.query and rest.isascii() and _CANONICAL_PATH.fullmatch(head.path):
        return [_string_to_sign(scope, f"{head.method}\n{head.path}\n\n{rest}")]
    # Some clients sign the path as they send it, and curl before version 8 also the query.
    paths = (_reencode(head.path, "/"), head.path)
    queries = _canonical_queries(head.query) + ([head.query] if is_curl else [])
    rests = (rest,) if rest.isascii() else (rest, _with_plain_spaces(rest))
    requests = dict.fromkeys(product((head.method,), paths, queries, rests))
    return [_string_to_sign(scope, "\n".join(request)) for request in requests]


def _with_plain_spaces(lines: str) -> str:
    """
    Replace the spaces of Unicode in canonical headers, as the SDKs for Python, JavaScript and MinIO do.

    Only free text is changed. Otherwise the holder of a URL could disable a signed condition with such a space.
    """
    return "\n".join(
        header_value(" ".join(header_text(line).split())) if line.startswith(_FREE_TEXT) else line
        for line in lines.split("\n")
    )


def _string_to_sign(scope: Scope, request: str) -> bytes:
    return scope.string_to_sign(ALGORITHM, hashlib.sha256(request.encode("latin-1", "replace")).hexdigest())


@lru_cache(256)
def _header_names(names: str, present: tuple[str, ...]) -> list[str]:
    """Return the names of the signed headers, and check that they cover the request's. Clients repeat both."""
    listed = names.split(";")
    signed = set(listed)
    # Otherwise an added x-amz-copy-source would turn an upload URL into a read of any object.
    unsigned = [
        name for name in present if name.startswith(AMZ_PREFIX) and name not in signed and name != PAYLOAD_HEADER
    ]
    if "host" not in signed:
        unsigned.append("host")
    if unsigned:
        message = "There were headers present in the request which were not signed"
        raise S3Error("AccessDenied", message, HeadersNotSigned=", ".join(unsigned))
    if len(signed) < len(listed):
        raise S3Error("InvalidArgument", "the list of signed headers repeats a name")
    return listed


def _canonical_headers(head: RequestHead, names: str) -> str:
    headers, lines = head.headers, ""
    for name in _header_names(names, tuple(headers)):
        value = head.host if name == "host" else headers.get(name, "")
        if " " in value or "\t" in value:
            value = _BLANKS.sub(" ", signed_value(head, name, value))
        lines += f"{name}:{value}\n"
    return lines


def _canonical_queries(query: str) -> list[str]:
    # A plus sign stands for a space, as it does when the query is decoded.
    pairs = (each.partition("=") for each in query.replace("+", "%20").split("&") if each)
    encoded = [(_reencode(name), _reencode(value)) for name, _, value in pairs]
    orders = [sorted(encoded)]
    if len(dict(encoded)) < len(encoded):
        orders.append(sorted(encoded, key=itemgetter(0)))  # MinIO's SDKs do not sort the values of a repeated name
    return ["&".join(f"{name}={value}" for name, value in each if name != "X-Amz-Signature") for each in orders]


def _reencode(text: str, safe: str = "") -> str:
    if _CANONICAL_TEXT.fullmatch(text):
        return text
    return quote_from_bytes(unquote_to_bytes(text.encode("latin-1")), safe)
