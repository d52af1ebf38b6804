"""AWS Signature Version 2, which is obsolete but remains boto3's default for presigned URLs and POST forms."""

import base64
import hmac
import re
from collections.abc import Mapping

from callfs.web.s3.auth.claims import (
    AMZ_PREFIX,
    MAX_SKEW_SECONDS,
    MAX_URL_SECONDS,
    Claim,
    check_expiry,
    check_skew,
    move_to_headers,
    parse_request_date,
    signed_value,
)
from callfs.web.s3.errors import S3Error
from callfs.web.s3.keys import Address
from callfs.web.s3.parameters import OBJECT_SUBRESOURCES, READ_METHODS, is_harmless
from callfs.web.semantics.dates import SECOND
from callfs.web.server.http.request_head import RequestHead

SCHEME = "AWS"
URL_PARAMETERS = ("AWSAccessKeyId", "Signature", "Expires")
FORM_FIELDS = ("awsaccesskeyid", "signature")

_SIGNED_PARAMETERS = frozenset(
    """
    accelerate acl analytics cors delete inventory lifecycle location logging metrics notification object-lock
    partNumber policy replication requestPayment response-cache-control response-content-disposition
    response-content-encoding response-content-language response-content-type response-expires restore select
    select-type tagging torrent uploadId uploads versionId versioning versions website
    """.split()  # noqa: SIM905 (a list would take 30 lines)
)
_EMBEDDED_PARAMETER = re.compile(f"&(?:{'|'.join(_SIGNED_PARAMETERS)})(?:[=&]|$)")
_PAGING_PARAMETERS = frozenset(("max-parts", "part-number-marker"))
_COPIED_HEADERS = ("content-md5", "content-type")
"""Signed headers that SDKs also copy into the query. The request must still send them."""


def _sign(secret: str, text: bytes) -> str:
    return base64.b64encode(hmac.digest(secret.encode(), text, "sha1")).decode()


def header_claim(
    head: RequestHead,
    address: Address,
    headers: Mapping[str, str],
    query: Mapping[str, str],
    credentials: str,
    now: int,
) -> Claim:
    """Parse the part of an ``Authorization`` header that follows :data:`SCHEME`."""
    access_key, _, signature = credentials.strip(" ").partition(":")
    if not access_key or not signature:
        raise S3Error("InvalidArgument", "the Authorization header must have the form AWS ACCESS-KEY-ID:SIGNATURE")
    date = headers.get("date", "")
    check_skew(parse_request_date(headers.get("x-amz-date", date)), now)
    # Amazon leaves out Date if there is an x-amz-date, but boto3 signs both.
    dates = ["", date] if "x-amz-date" in headers else [date]
    texts = [text for each in dates for text in _strings_to_sign(head, address, headers, query, each)]
    return Claim(access_key, signature, texts, _sign)


def url_claim(head: RequestHead, address: Address, query: dict[str, str], now: int) -> tuple[Claim, dict[str, str]]:
    """Parse the signature of a presigned URL, and remove its parameters from the query. Also return the headers."""
    access_key, signature, expires = (query.pop(name, "") for name in URL_PARAMETERS)
    if not (access_key and signature and expires):
        raise S3Error("AccessDenied", f"a presigned URL needs the parameters {', '.join(URL_PARAMETERS)}")
    if not re.fullmatch("[0-9]{1,18}", expires):
        raise S3Error("AccessDenied", "Expires must be the number of seconds since 1970")
    check_expiry(int(expires) * SECOND, now)
    if int(expires) > now // SECOND + MAX_URL_SECONDS + MAX_SKEW_SECONDS:
        raise S3Error("AccessDenied", "a presigned URL must expire within 7 days")
    for name in [each for each in query if each.lower() in _COPIED_HEADERS]:
        del query[name]
    headers = move_to_headers(head.headers, query)
    # The holder of a URL could add or change whatever the signature does not cover, such as a listing's prefix.
    unsigned = query.keys() - _SIGNED_PARAMETERS - (_PAGING_PARAMETERS if address.key else frozenset())
    if address.key and head.method in READ_METHODS:
        unsigned &= OBJECT_SUBRESOURCES
    elif address.key:
        unsigned = {name for name in unsigned if not is_harmless(name)}  # the holder could send these as headers
    # Values are signed without their encoding, so one could be made to swallow the next parameter.
    unsigned |= {name for name, value in query.items() if _EMBEDDED_PARAMETER.search(value)}
    reads_bucket = address.bucket and not address.key and head.method == "GET"
    if unsigned or (reads_bucket and (not query or "versions" in query or "uploads" in query)):
        raise S3Error(
            "AccessDenied",
            "Signature Version 2 cannot protect this request's parameters; presign it with Version 4",
        )
    return Claim(access_key, signature, _strings_to_sign(head, address, headers, query, expires), _sign), headers


def form_claim(fields: Mapping[str, str]) -> Claim:
    """Parse the signature of a POST form that has a policy and all of :data:`FORM_FIELDS`."""
    return Claim(fields["awsaccesskeyid"], fields["signature"], [fields["policy"].encode()], _sign)


def _strings_to_sign(
    head: RequestHead, address: Address, headers: Mapping[str, str], query: Mapping[str, str], date: str
) -> list[bytes]:
    lines = [head.method, *(headers.get(name, "") for name in _COPIED_HEADERS), date]
    lines += [
        f"{name}:{signed_value(head, name, headers[name])}"
        for name in sorted(headers)
        if name.startswith(AMZ_PREFIX)
    ]
    paths = [f"/{address.bucket}{head.path}" if address.is_virtual_host else head.path]
    if address.bucket and not address.key:
        # Clients differ in whether a bucket's resource ends with a slash.
        paths.append(paths[0][:-1] if paths[0].endswith("/") else paths[0] + "/")
    names = sorted(query.keys() & _SIGNED_PARAMETERS)
    signed = "&".join(f"{name}={query[name]}" if query[name] else name for name in names)
    ending = f"?{signed}".encode() if signed else b""
    return ["\n".join((*lines, path)).encode("latin-1", "replace") + ending for path in paths]
