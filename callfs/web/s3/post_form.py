"""PostObject: an upload from an HTML form, which a signed policy in the form authorizes."""

import re
from collections.abc import AsyncIterator, Mapping
from urllib.parse import quote, urlencode

from msgspec.structs import replace

from callfs.web import write_options
from callfs.web.messages import Response
from callfs.web.s3.attributes import check_supported
from callfs.web.s3.errors import S3Error
from callfs.web.s3.form_data import MAX_FIELD_BYTES, FormReader
from callfs.web.s3.keys import without_root
from callfs.web.s3.objects import put_object
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.post_policy import PostPolicy, parse_policy
from callfs.web.s3.request import S3Request
from callfs.web.s3.tagging import parse_tags
from callfs.web.s3.xml import element, parse, xml_response

OPERATIONS = Operations()

_FILENAME = "${filename}"
_HEADER_NAMES = {"acl": "x-amz-acl", "x-amz-checksum-algorithm": "x-amz-sdk-checksum-algorithm"}
"""The fields that PutObject has under another name."""
_URL = re.compile(r"https?://[!-~]+", re.IGNORECASE | re.ASCII)


class _FilePayload:
    """The form's file, within the policy's size limits; see :class:`callfs.web.s3.request.Payload`."""

    declared_length = sha256 = None
    has_sender_changed = False
    trailers: Mapping[str, str] = frozendict()

    def __init__(self, form: FormReader, policy: PostPolicy) -> None:
        self._form = form
        self._policy = policy

    async def __aiter__(self) -> AsyncIterator[bytes]:
        size, policy = 0, self._policy
        async for chunk in self._form.file():
            size += len(chunk)
            if size > policy.max_size:
                raise S3Error(
                    "EntityTooLarge", "the file is larger than the policy allows", MaxSizeAllowed=policy.max_size
                )
            yield chunk
        if size < policy.min_size:
            raise S3Error(
                "EntityTooSmall", "the file is smaller than the policy allows", MinSizeAllowed=policy.min_size
            )

    def read_if_buffered(self, max_bytes: int) -> None:
        """Return ``None``, because the file's size is not known in advance."""


@OPERATIONS.add("PostObject", "POST", BUCKET, anonymous=True)
async def post_object(request: S3Request) -> Response:
    """Verify a form, and store its file as PutObject would."""
    write_options.S3_FORM.parse(request.headers)
    form = FormReader(request.headers.get("content-type", ""), request.payload)
    if request.authenticate_form is None or request.payload.sha256 is not None:
        raise S3Error("InvalidArgument", "Only one auth mechanism allowed; a form is signed in its fields")
    fields = await form.fields()
    if not fields.get("key"):
        raise S3Error("InvalidArgument", "the form needs the field key before the file", ArgumentName="key")
    principal = await request.authenticate_form(fields)
    policy = parse_policy(fields.pop("policy"))
    fields = _with_filename(fields, form.filename)
    if fields.setdefault("bucket", request.bucket) != request.bucket:
        raise S3Error("AccessDenied", "the form's bucket is not the one in the URL")
    policy.check(fields, request.services.now())
    key, headers = without_root(fields["key"]), _as_headers(fields)
    request.audit.path = f"/{request.bucket}/{key}".removesuffix("/")
    if not key:
        raise S3Error("InvalidArgument", "the key is empty, because the file has no name", ArgumentName="key")
    check_supported(headers, "PutObject")
    upload = replace(request, principal=principal, key=key, headers=headers, payload=_FilePayload(form, policy))
    return _success(upload, fields, (await put_object(upload)).headers)


def _with_filename(fields: Mapping[str, str], filename: str) -> dict[str, str]:
    if len(filename) * sum(value.count(_FILENAME) for value in fields.values()) > MAX_FIELD_BYTES:
        raise S3Error("MaxPostPreDataLengthExceededError", f"the fields are too long once {_FILENAME} is replaced")
    return {name: value.replace(_FILENAME, filename) for name, value in fields.items()}


def _as_headers(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of the equivalent PutObject. A form's empty input is the same as none."""
    headers = {
        _HEADER_NAMES.get(name, name): value.encode().decode("latin-1") for name, value in fields.items() if value
    }
    if "tagging" in headers:
        tag_set = parse(fields["tagging"].encode(), "Tagging").only("TagSet").required("TagSet")
        headers["x-amz-tagging"] = urlencode(parse_tags(tag_set))
    return headers


def _success(request: S3Request, fields: Mapping[str, str], headers: Mapping[str, str]) -> Response:
    """Return the response that the form asks for. As in Amazon S3, an invalid URL or status selects the default."""
    result = {"Bucket": request.bucket, "Key": request.key, "ETag": headers["ETag"]}
    redirect = fields.get("success_action_redirect") or fields.get("redirect", "")
    if _URL.fullmatch(redirect):
        url, hash_mark, fragment = redirect.partition("#")
        query = urlencode({name.lower(): value for name, value in result.items()}, quote_via=quote)
        location = f"{url}{'&' if '?' in url else '?'}{query}{hash_mark}{fragment}"
        return Response(status=303, headers={**headers, "Location": location})
    path = quote(request.key if request.is_virtual_host else f"{request.bucket}/{request.key}")
    location = f"{'https' if request.secure else 'http'}://{request.host}/{path}"
    headers, status = {**headers, "Location": location}, fields.get("success_action_status")
    if status == "201":
        children = (element(name, value) for name, value in {"Location": location, **result}.items())
        return replace(xml_response("PostResponse", *children, headers=headers), status=201)
    return Response(status=200 if status == "200" else 204, headers=headers)
