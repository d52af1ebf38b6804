"""
A prefix of an S3 bucket as a source. Keys are divided into directories at their slashes.

The listing does not use botocore's paginator, which ends silently at a truncated page without a token.

An object's time comes from rclone's ``mtime`` metadata, or else from its upload. One that was uploaded again with
the same ``mtime`` is compared by content. Compressed objects stay compressed.
"""

import hashlib
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from decimal import Decimal
from itertools import islice
from typing import Any

import botocore.config
import botocore.exceptions
import urllib3.exceptions
from msgspec.structs import replace

from callfs.backends.s3.settings import S3Keys
from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Skipped, UsageFailure
from callfs.cli.files.trees import join, parent
from callfs.cli.importing.bucket_report import BucketReport
from callfs.cli.importing.bucket_tags import TagReader
from callfs.cli.importing.source import Attributes, Content, Source, SourceEntry
from callfs.client import CallFSError, ConnectionFailed, ContentChanged
from callfs.client.values import to_microseconds
from callfs.config.schema import BackendConfig
from callfs.errors import BadRequest
from callfs.metadata.user_attributes import to_headers, with_changes
from callfs.model import DEFAULT_CONTENT_TYPE
from callfs.runtime.trust_store import aws_session
from callfs.web.s3.attributes import DIRECTORY_TYPE, STORED_HEADERS, as_ascii
from callfs.web.semantics import representation
from callfs.web.semantics.dates import is_representable, parse_rfc3339
from callfs.web.semantics.representation import storable_header

_NO_TYPE = "binary/octet-stream"
"""The type that servers report for an object that was uploaded without one."""
_SAMPLE_KEYS = 20
_OWN_SETTINGS = ("AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3")
_MAX_CONNECTIONS = 65
_UNREACHABLE = (botocore.exceptions.EndpointConnectionError, botocore.exceptions.ConnectTimeoutError)
_ARCHIVE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
_ARCHIVED = "skipped because it is archived; restore it with `aws s3api restore-object`, and run the command again"

Listed = Mapping[str, Any]
"""An object with its ``Key``, or a common prefix with its ``Prefix``."""

_SECONDS = re.compile(r"-?[0-9]{1,12}(\.[0-9]+)?")


class _Object(SourceEntry, frozen=True):
    storage_class: str | None = None
    listed_version: str = ""


class BucketSource(Source):
    """
    The objects below a prefix, or a single object.

    :param backend: the node's settings, whose endpoint and credentials are used unless the environment has others.
    """

    has_implicit_directories = True
    is_written_by_applications = True

    def __init__(self, url: str, backend: BackendConfig, ca_file: str | None) -> None:
        self.bucket, _, prefix = url.removeprefix("s3://").partition("/")
        if not self.bucket:
            raise UsageFailure("specify the source as s3://BUCKET or s3://BUCKET/PREFIX")
        self.key = prefix.removesuffix("/")
        self._may_be_object = bool(prefix) and not prefix.endswith("/")
        self._backend = backend
        with _translated():
            session = aws_session()
            self._client, self._gzip_client = (_create_client(session, backend, ca_file) for _ in range(2))
        # The header is added after signing, because Google rewrites it.
        self._gzip_client.meta.events.register(
            "before-send", lambda request, **_: request.headers.update({"Accept-Encoding": "gzip"})
        )
        self._report = BucketReport(self._client, self.bucket)
        self._tags = TagReader(self._client, self.bucket, self._report, self._sample_keys)
        self._is_object = False
        self._markers: dict[str, SourceEntry] = {}
        """The markers of the directories that are being imported, by path."""

    @property
    def endpoint(self) -> str:
        """The URL of the server."""
        return str(self._client.meta.endpoint_url)

    def locate(self, path: str) -> str:
        return f"s3://{self.bucket}/{self._key(path)}"

    def identify(self, path: str) -> str:
        return f"{self.endpoint} {self.locate(path)}"

    def _key(self, path: str) -> str:
        return join(self.key, path) if path else self.key

    def root(self) -> SourceEntry:
        prefix = join(self.key, "")
        self._check_overlap(prefix)
        if self._first(prefix) is not None or not prefix:
            root = SourceEntry("", True)
        elif self._may_be_object and (found := self._first(self.key)) is not None and found["Key"] == self.key:
            root, self._is_object = _entry("", found), True
        else:
            raise FileNotFoundError(f"{self.locate('')} has no objects")
        self._report.read_settings()
        return root

    def left_behind(self, excludes: Excludes) -> Iterator[str]:
        prefix = self.key if self._is_object else join(self.key, "")

        def is_selected(key: str) -> bool:
            if self._is_object:
                return key == prefix
            path, is_directory = key[len(prefix) :].rstrip("/"), key.endswith("/")
            while path and not excludes.matches(path, is_directory):
                path, is_directory = parent(path), True
            return not path

        return self._report.notes(prefix, is_selected)

    def _check_overlap(self, prefix: str) -> None:
        own = self._backend.s3_key_prefix
        if self.bucket != self._backend.s3_bucket_name or not (prefix.startswith(own) or own.startswith(prefix)):
            return
        # Another server may have a bucket of the same name, and one server may have several addresses.
        identity = S3Keys(own).identity
        if self.endpoint.rstrip("/") == self._backend.s3_endpoint or self._first(identity) is not None:
            raise UsageFailure(
                f"cannot import {self.locate('')}, because it overlaps s3://{self.bucket}/{own}, where the node "
                "stores its content; import a prefix outside it"
            )

    def _first(self, prefix: str) -> Mapping[str, Any] | None:
        with _translated():
            return next(list_bucket(self._client, Bucket=self.bucket, Prefix=prefix, MaxKeys=1), None)

    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        prefix = join(self._key(directory.path), "")
        with _translated():
            listing = list_bucket(self._client, Bucket=self.bucket, Prefix=prefix, Delimiter="/")
            for found, collides in with_collisions(listing):
                name = name_of(found)[len(prefix) :]
                if not name and found.get("Size") == 0:
                    self._markers[directory.path] = _entry(directory.path, found)
                elif collides:
                    error = Skipped("skipped because a directory has the same name; rename the object")
                    yield SourceEntry(join(directory.path, name), error=error)
                elif "Key" in found:
                    yield _entry(join(directory.path, name), found)
                else:
                    yield SourceEntry(join(directory.path, name[:-1]), True)

    def _request(self, method: str, key: str, size: int) -> Any:
        """Send GetObject or HeadObject, and return the response for the stored bytes."""
        with _translated():
            response = getattr(self._client, method)(Bucket=self.bucket, Key=key)
            # Accepting gzip in every request would let a proxy compress the other objects.
            if _was_decompressed(response, size):
                if "Body" in response:
                    response["Body"].close()
                response = getattr(self._gzip_client, method)(Bucket=self.bucket, Key=key)
        return response

    def describe(self, file: SourceEntry) -> SourceEntry:
        key = self._key(file.path)
        return self._described(file, key, "head_object", self._request("head_object", key, file.size))

    def marker(self, directory: SourceEntry) -> SourceEntry | None:
        if (marker := self._markers.pop(directory.path, None)) is None:
            return None
        key = join(self._key(directory.path), "")
        marker = self._described(marker, key, "head_object", self._request("head_object", key, 0))
        found = marker.attributes or Attributes()
        if found.content_type in (None, DEFAULT_CONTENT_TYPE, DIRECTORY_TYPE):
            return marker
        # A directory has no content type of its own, so the S3 API keeps it as a header.
        headers = (found.headers or {}) | {"content-type": found.content_type}
        return replace(marker, attributes=replace(found, headers=headers))

    def _described(self, file: SourceEntry, key: str, method: str, response: Mapping[str, Any]) -> SourceEntry:
        """Return a listed object with the modification time and the attributes in a response."""
        if "LastModified" not in response:
            raise Skipped("skipped because the server sent no readable Last-Modified header")
        mtime, modified_at = original_mtime(response), to_microseconds(response["LastModified"])
        # A listing may have fractions of a second, which the header lacks.
        if file.mtime != mtime and abs(modified_at - (file.mtime or 0)) >= 1_000_000:
            raise ContentChanged("changed during the import; run the command again")
        if file.attributes is None:
            self._report.add_object(key, response)
        attributes = stored_attributes(response, lambda: self._tags.read(key, method, response))
        return replace(_with_mtime(file, mtime), attributes=attributes)

    def _sample_keys(self) -> list[str]:
        """Return the first keys of the source."""
        with _translated():
            listing = list_bucket(self._client, Bucket=self.bucket, Prefix=join(self.key, ""), MaxKeys=_SAMPLE_KEYS)
            return list(map(name_of, islice(listing, _SAMPLE_KEYS)))

    def check_readable(self, file: SourceEntry) -> None:
        if isinstance(file, _Object) and file.storage_class in (*_ARCHIVE_CLASSES, "INTELLIGENT_TIERING"):
            head = self._request("head_object", self._key(file.path), file.size)
            is_archived = file.storage_class in _ARCHIVE_CLASSES or head.get("ArchiveStatus")
            if is_archived and 'ongoing-request="false"' not in head.get("Restore", ""):
                raise Skipped(_ARCHIVED)

    @contextmanager
    def open(self, file: SourceEntry) -> Iterator[Content]:
        key = self._key(file.path)
        response = self._request("get_object", key, file.size)
        with closing(response["Body"]) as body:

            def read(size: int) -> bytes:
                with _translated():
                    return bytes(body.read(size))

            yield Content(self._described(file, key, "get_object", response), read)


def _was_decompressed(response: Mapping[str, Any], size: int) -> bool:
    """Return whether the server may have decompressed an object, as Google Cloud Storage does."""
    is_gzip = response["ResponseMetadata"]["HTTPHeaders"].get("x-goog-stored-content-encoding") == "gzip"
    return not response.get("ContentEncoding") and (is_gzip or response.get("ContentLength") != size)


def _create_client(session: Any, backend: BackendConfig, ca_file: str | None) -> Any:
    # Unlike the AWS tools, botocore reads only AWS_DEFAULT_REGION.
    settings: dict[str, Any] = {"region_name": os.environ.get("AWS_REGION") or None}
    options: dict[str, Any] = {"retries": {"mode": "standard"}, "max_pool_connections": _MAX_CONNECTIONS}
    if backend.s3_bucket_name is not None and not any(os.environ.get(name) for name in _OWN_SETTINGS):
        settings = {"endpoint_url": backend.s3_endpoint, "region_name": backend.s3_region}
        options["s3"] = {"addressing_style": backend.s3_addressing}
        if backend.s3_access_key is not None and backend.s3_secret_key is not None:
            settings["aws_access_key_id"] = backend.s3_access_key.reveal()
            settings["aws_secret_access_key"] = backend.s3_secret_key.reveal()
    config = botocore.config.Config(**options)
    return session.create_client("s3", config=config, verify=ca_file, **settings)


def _entry(path: str, found: Mapping[str, Any]) -> SourceEntry:
    mtime = to_microseconds(found["LastModified"])
    version = hashlib.sha256(f"{mtime} {found.get('ETag')}".encode()).hexdigest()[:16]
    return _Object(
        path, False, found["Size"], mtime, storage_class=found.get("StorageClass"), listed_version=version
    )


def _with_mtime(file: SourceEntry, mtime: int | None) -> SourceEntry:
    """Apply the mtime from an object's metadata. An overwrite can keep it, so the file also gets a version."""
    assert isinstance(file, _Object)
    return file if mtime is None else replace(file, mtime=mtime, version=file.listed_version)


@contextmanager
def _translated() -> Iterator[None]:
    """Convert the errors of the SDK to those that commands report."""
    try:
        yield
    except botocore.exceptions.NoCredentialsError:
        raise UsageFailure("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to the bucket's credentials") from None
    except _UNREACHABLE as error:
        raise ConnectionFailed(str(error), sent=False) from None
    except botocore.exceptions.ClientError as error:
        if error.response.get("Error", {}).get("Code") == "InvalidObjectState":
            raise Skipped(_ARCHIVED) from None
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        raise {403: PermissionError, 404: FileNotFoundError}.get(status, CallFSError)(str(error)) from None
    except (botocore.exceptions.BotoCoreError, urllib3.exceptions.HTTPError) as error:
        raise CallFSError(str(error)) from None


def name_of(item: Listed) -> str:
    """Return the key or the prefix."""
    return str(item["Key"] if "Key" in item else item["Prefix"])


def list_bucket(client: Any, **query: Any) -> Iterator[Listed]:
    """
    Yield the objects and common prefixes that match a query, ordered by name.

    :raises CallFSError: the server does not continue a truncated listing.
    """
    page = client.list_objects_v2(**query)
    # A server without ListObjectsV2 responds as to ListObjects, and botocore then discards the marker.
    uses_markers = page.get("IsTruncated") and not page.get("NextContinuationToken")
    if uses_markers:
        page = client.list_objects(**query)
    seen: set[str] = set()
    last = None
    while True:
        items = sorted([*page.get("Contents", ()), *page.get("CommonPrefixes", ())], key=name_of)
        new = [item for item in items if name_of(item) != last]  # a common prefix can span two pages
        last = name_of(items[-1]) if items else last
        position = page.get("NextMarker" if uses_markers else "NextContinuationToken")
        if not page.get("IsTruncated", bool(position)):
            yield from new
            return
        if uses_markers:
            position = position or last
        if not position or position in seen:
            raise CallFSError("the listing is incomplete, because the server does not send its next page")
        seen.add(position)
        yield from new
        if uses_markers:
            page = client.list_objects(**query, Marker=position)
        else:
            page = client.list_objects_v2(**query, ContinuationToken=position)


def with_collisions(items: Iterator[Listed]) -> Iterator[tuple[Listed, bool]]:
    """Yield each item of an ordered listing, and whether it is an object with the name of a directory."""
    # "a.txt" sorts between "a" and "a/". Each waiting key is a prefix of the next one, so few keys wait.
    waiting: list[Listed] = []
    for item in items:
        while waiting and (directory := f"{name_of(waiting[-1])}/") <= name_of(item):
            yield waiting.pop(), directory == name_of(item)
        if "Key" in item:
            waiting.append(item)
        else:
            yield item, False
    for item in waiting:
        yield item, False


def original_mtime(response: Mapping[str, Any]) -> int | None:
    """Return the modification time that a tool such as rclone has stored in the metadata, if it is valid."""
    text = response["ResponseMetadata"]["HTTPHeaders"].get("x-amz-meta-mtime", "")
    mtime = int(Decimal(text) * 1_000_000) if _SECONDS.fullmatch(text) else parse_rfc3339(text)
    return mtime if mtime is not None and is_representable(mtime) else None


def stored_attributes(response: Mapping[str, Any], read_tags: Callable[[], Mapping[str, str] | None]) -> Attributes:
    """Return the attributes that can be stored, with an error that names the others."""
    stored: dict[str, str] = {}
    omitted: dict[str, str] = {}

    @contextmanager
    def omitting(attribute: str) -> Iterator[None]:
        try:
            yield
        except (BadRequest, Skipped) as error:
            omitted[attribute] = str(error)

    given_type = response.get("ContentType") or _NO_TYPE
    if (content_type := representation.storable_content_type(given_type)) is None:
        with omitting("header Content-Type"):  # as in PutObject, only the S3 API serves an invalid type
            stored["content-type"], content_type = storable_header("Content-Type", given_type), DEFAULT_CONTENT_TYPE
    for name in STORED_HEADERS:
        if value := response["ResponseMetadata"]["HTTPHeaders"].get(name.lower()):
            with omitting(f"header {name}"):
                stored[name.lower()] = storable_header(name, value)
    for key, value in sorted(response.get("Metadata", {}).items()):
        with omitting(f"metadata {key}"):
            stored = with_changes(stored, to_headers({}, {key: as_ascii(value)})) or {}
    if response.get("MissingMeta"):
        omitted["complete metadata"] = "the server cannot send some of it as headers"
    tags = None
    with omitting("tags"):
        tags = read_tags()
    for key, value in sorted((tags or {}).items()):
        with omitting(f"tag {key}"):
            stored = with_changes(stored, to_headers({key: value}, {})) or {}
    reasons = "; ".join(dict.fromkeys(omitted.values()))
    error = Skipped(f"imported without its {', '.join(omitted)}: {reasons}") if omitted else None
    return Attributes(None if content_type == _NO_TYPE else content_type, stored, error, tags is not None)
