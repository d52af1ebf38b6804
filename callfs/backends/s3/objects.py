"""Writes, reads, lists, copies and deletes whole objects."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from email.utils import parsedate_to_datetime

from callfs.backends.s3.client import S3Client, read_all
from callfs.backends.s3.errors import ForeignReply, IncompleteListing, S3Refusal, S3Unreachable
from callfs.backends.s3.labels import NO_LABEL, ObjectLabel
from callfs.backends.s3.request import Content, RetryPolicy, S3Request, S3Response, has_s3_headers
from callfs.backends.s3.settings import S3Settings
from callfs.backends.s3.transport import StreamingResponse
from callfs.backends.s3.xml import (
    InvalidS3XML,
    ListedObject,
    ObjectPage,
    page_text,
    parse_copied_etag,
    parse_objects,
)
from callfs.runtime.http.response_body import ResponseBody

LIST_PAGE_SIZE = 1000
_SMALL_BYTES = 64 * 1024
_CONTENT_TYPES = ("application/octet-stream", "binary/octet-stream")
"""The content types of blobs. CallFS writes the first, and S3 assigns the second to objects written without one."""

_CONTENT_RANGE = re.compile(r"bytes (\d+)-(\d+)/(\d+)")


@dataclass(frozen=True)
class OpenObject:
    """
    An object whose content is being received.

    :param start: the offset of the body's first byte in the object.
    :param end: the offset just past the body's last byte.
    :param size: the size of the whole object.
    """

    body: ResponseBody
    start: int
    end: int
    size: int
    etag: str


class S3Objects:
    """Sends object requests. Each method may raise the same errors as :meth:`S3Client.request`."""

    def __init__(self, client: S3Client, settings: S3Settings) -> None:
        self.client = client
        self._settings = settings
        self._refuses_if_match = False
        """Whether the server has refused a read although its ETag matched."""

    async def put(
        self,
        key: str,
        content: Content,
        *,
        only_new: bool = False,
        etag: str = "",
        encrypted: bool = True,
        label: ObjectLabel = NO_LABEL,
        policy: RetryPolicy | None = None,
    ) -> str:
        """
        Write an object in one request. S3 verifies its checksum.

        :param only_new: whether to fail with ``PreconditionFailed`` if the object exists.
        :param etag: the ETag that the replaced object must have, or an empty string to accept any.
        :param encrypted: whether to request the configured encryption.
        :param policy: the retry policy. Defaults to the write policy.
        :return: the encryption that S3 reports having applied, or an empty string if it reports none.
        """
        headers = {
            **self._settings.write_headers(encrypted=encrypted),
            **label.headers(content.sha256),
            "x-amz-checksum-sha256": content.checksum,
        }
        if only_new:
            headers["if-none-match"] = "*"
        if etag:
            headers["if-match"] = etag
        request = S3Request(operation="PutObject", method="PUT", key=key, headers=headers, content=content)

        def encryption(response: S3Response) -> str:
            stored_etag(response, content)
            return response.headers.get("x-amz-server-side-encryption", "")

        return await self.client.request(request, policy or self.client.write_policy, encryption)

    async def read(self, key: str) -> bytes:
        """Read a small object completely."""
        return (await self.read_with_etag(key))[0]

    async def read_with_etag(self, key: str) -> tuple[bytes, str]:
        """Read a small object completely. The ETag of an empty object is not known, and empty."""
        try:
            opened = await self.open(key, 0, _SMALL_BYTES)
        except S3Refusal as error:
            if error.code == "InvalidRange":
                return b"", ""
            raise
        return await read_all(opened.body, opened.end), opened.etag

    async def open(
        self, key: str, start: int, end: int, etag: str = "", policy: RetryPolicy | None = None
    ) -> OpenObject:
        """
        Start reading an object.

        :param end: the offset just past the last requested byte. The object may end earlier.
        :param etag: the ETag that the object must have, or an empty string to accept any.
        :param policy: the retry policy. Defaults to the read policy.
        :raises S3Refusal: for example ``InvalidRange``, if ``start`` is at or beyond the end of the object.
        """
        if etag and not self._refuses_if_match:
            try:
                return await self._open(key, start, end, etag, policy)
            except S3Refusal as refusal:
                if refusal.status != 412:
                    raise
        opened = await self._open(key, start, end, "", policy)
        if etag:
            if opened.etag != etag:
                opened.body.abort()
                raise S3Refusal("GetObject", 412, "PreconditionFailed")
            self._refuses_if_match = True
        return opened

    async def _open(self, key: str, start: int, end: int, etag: str, policy: RetryPolicy | None) -> OpenObject:
        headers = {"range": f"bytes={start}-{end - 1}"}
        if etag:
            headers["if-match"] = etag
        request = S3Request(operation="GetObject", method="GET", key=key, headers=headers)
        return await self.client.open(request, policy or self.client.read_policy, lambda a: _parse_range(a, start))

    async def head(self, key: str) -> ListedObject:
        """
        Return the size and modification time of an object.

        :raises S3Refusal: for example ``NoSuchKey``, if a listing confirms that the object is missing.
        """
        request = S3Request(operation="HeadObject", method="HEAD", key=key)
        try:
            found = await self.client.request(
                request, self.client.read_policy, lambda response: _parse_head(key, response)
            )
        except S3Refusal as error:
            if error.status != 404:
                raise
            found = None
        if found is not None:
            return found
        # A HEAD response has no body, so it could come from a proxy. A listing can only come from S3.
        for listed in (await self.list(key, limit=1)).objects:
            if listed.key == key:
                return listed
        raise S3Refusal("HeadObject", 404, "NoSuchKey")

    async def headers(self, key: str) -> Mapping[str, str]:
        """Return the response headers of an object, which include its metadata."""
        request = S3Request(operation="HeadObject", method="HEAD", key=key)
        return await self.client.request(request, self.client.read_policy, lambda response: response.headers)

    async def delete(self, key: str, policy: RetryPolicy | None = None) -> None:
        """
        Delete an object. A missing object is not an error.

        :param policy: the retry policy. Defaults to the read policy.
        """
        request = S3Request(operation="DeleteObject", method="DELETE", key=key)
        try:
            await self.client.request(request, policy or self.client.read_policy, check_empty)
        except S3Refusal as error:
            if not error.is_missing:
                raise

    async def copy(self, source: str, target: str, label: ObjectLabel = NO_LABEL) -> None:
        """Copy an object of at most 5 GiB on the server, applying the settings for new objects."""
        headers = {
            **self._settings.write_headers(),
            **label.headers(),
            "x-amz-copy-source": self.client.address.copy_source(source),
            "x-amz-metadata-directive": "REPLACE",
            "x-amz-checksum-algorithm": "SHA256",
        }
        request = S3Request(
            operation="CopyObject",
            method="PUT",
            key=target,
            headers=headers,
        )
        await self.client.request(request, self.client.assembly_policy, body_parser(parse_copied_etag))

    async def list(
        self, prefix: str, start_after: str = "", limit: int = LIST_PAGE_SIZE, policy: RetryPolicy | None = None
    ) -> ObjectPage:
        """
        List a page of the objects under a prefix, in the bytewise order of their keys.

        A truncated page is never empty, so the caller can continue after its last key.

        :param start_after: the key after which to start, or an empty string for the first page.
        :param limit: the page size, at most 1,000.
        :param policy: the retry policy. Defaults to the read policy.
        """
        query = [
            ("list-type", "2"),
            ("prefix", prefix),
            ("max-keys", str(min(limit, LIST_PAGE_SIZE))),
            ("encoding-type", "url"),
        ]
        if start_after:
            query.append(("start-after", start_after))
        policy = policy or self.client.read_policy
        page, tokens = await self._page(query, policy), set[str]()
        while page.truncated and not page.objects:
            # S3 does not guarantee that a truncated page contains any entries.
            if not page.next_token or page.next_token in tokens:
                raise IncompleteListing("ListObjectsV2")
            tokens.add(page.next_token)
            page = await self._page([*query, ("continuation-token", page.next_token)], policy)
        if start_after and page.objects and page.objects[0].key <= start_after:
            raise S3Unreachable("ListObjectsV2: the server doesn't list objects in the order of their keys")
        return page

    async def _page(self, query: Sequence[tuple[str, str]], policy: RetryPolicy) -> ObjectPage:
        request = S3Request(operation="ListObjectsV2", method="GET", query=query)
        return await self.client.request(request, policy, body_parser(parse_objects))


def stored_etag(response: S3Response, content: Content) -> str:
    """
    Verify that S3 stored what was sent, and return the ETag.

    :raises S3Unreachable: the checksum differs, or the response is not from S3.
    """
    check_empty(response)
    if "etag" not in response.headers:
        raise ForeignReply(response.operation, response.status, "the response has no ETag")
    stored = response.headers.get("x-amz-checksum-sha256", content.checksum)
    if stored != content.checksum:
        raise S3Unreachable(f"the stored checksum is {stored} instead of {content.checksum}")
    return response.headers["etag"]


def check_empty(response: S3Response) -> None:
    """
    Verify that a success response is from S3, which sends no body here, and is not a page from a proxy.

    :raises ForeignReply: the response is not from S3.
    """
    if response.body and not has_s3_headers(response.headers):
        raise ForeignReply(response.operation, response.status, page_text(response.body))


def body_parser[T](parse: Callable[[bytes], T]) -> Callable[[S3Response], T]:
    """Turn a body parser into a response parser, which raises ``ForeignReply`` if the body cannot be parsed."""

    def parse_response(response: S3Response) -> T:
        try:
            return parse(response.body)
        except InvalidS3XML as error:
            raise ForeignReply(
                response.operation, response.status, f"{error}: {page_text(response.body)}"
            ) from error

    return parse_response


def _parse_head(key: str, response: S3Response) -> ListedObject | None:
    """Return the object described by a HEAD response, or ``None`` if the response may be from another server."""
    content_type = response.headers.get("content-type", "")
    if not has_s3_headers(response.headers) and content_type not in _CONTENT_TYPES:
        return None
    try:
        modified_at = int(parsedate_to_datetime(response.headers["last-modified"]).timestamp() * 1_000_000)
        return ListedObject(key, int(response.headers["content-length"]), modified_at)
    except KeyError, ValueError, OverflowError:
        return None


def _parse_range(response: StreamingResponse, start: int) -> OpenObject:
    """Determine which range of the object a response contains, and reject a range that was not requested."""
    etag = response.headers.get("etag", "")
    found = _CONTENT_RANGE.fullmatch(response.headers.get("content-range", ""))
    # Ignore the status, because some servers (rclone) send a range with 200.
    if found is not None and int(found[1]) == start:
        return OpenObject(response.body, start, int(found[2]) + 1, int(found[3]), etag)
    length, content_type = response.headers.get("content-length", ""), response.headers.get("content-type", "")
    is_whole = found is None and response.status == 200 and length.isdecimal()
    if is_whole and start == 0 and (has_s3_headers(response.headers) or content_type in _CONTENT_TYPES):
        return OpenObject(response.body, 0, int(length), int(length), etag)
    raise ForeignReply("GetObject", response.status, "the response has the wrong range, or is a page from a proxy")
