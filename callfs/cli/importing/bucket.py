"""A prefix of an S3 bucket as a source. Keys are divided into directories at their slashes."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Any

import botocore.config
import botocore.exceptions
import botocore.session
import urllib3.exceptions

from callfs.backends.s3.settings import S3Keys
from callfs.cli.files.failures import Skipped, UsageFailure
from callfs.cli.files.trees import join
from callfs.cli.importing.source import Content, Source, SourceEntry
from callfs.client import CallFSError, ConnectionFailed, ContentChanged
from callfs.client.values import to_microseconds
from callfs.config.schema import BackendConfig
from callfs.errors import BadRequest
from callfs.metadata import user_attributes
from callfs.web.s3.attributes import STORED_HEADERS, as_ascii
from callfs.web.semantics import representation

_GENERIC_TYPES = ("application/octet-stream", "binary/octet-stream")
_OWN_SETTINGS = ("AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3")
_MAX_CONNECTIONS = 65
_UNREACHABLE = (botocore.exceptions.EndpointConnectionError, botocore.exceptions.ConnectTimeoutError)


class BucketSource(Source):
    """
    The objects below a prefix, or a single object.

    :param backend: the node's settings, whose endpoint and credentials are used unless the environment has others.
    """

    def __init__(self, url: str, backend: BackendConfig, ca_file: str | None) -> None:
        self.bucket, _, prefix = url.removeprefix("s3://").partition("/")
        if not self.bucket:
            raise UsageFailure("specify the source as s3://BUCKET or s3://BUCKET/PREFIX")
        self.key = prefix.removesuffix("/")
        self._may_be_object = bool(prefix) and not prefix.endswith("/")
        self._backend = backend
        with _translated():
            self._client = _create_client(backend, ca_file)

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
            return SourceEntry("", True)
        if self._may_be_object and (found := self._first(self.key)) is not None and found["Key"] == self.key:
            return _entry("", found)
        raise FileNotFoundError(f"{self.locate('')} has no objects")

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
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self.bucket, Prefix=prefix, PaginationConfig={"PageSize": 1}
            )
            return next((found for page in pages for found in page.get("Contents", ())), None)

    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        prefix = join(self._key(directory.path), "")
        with _translated():
            paginator = self._client.get_paginator("list_objects_v2")
            for page in paginator.paginate(Bucket=self.bucket, Prefix=prefix, Delimiter="/"):
                for found in page.get("Contents", ()):
                    # An empty object that is named like its directory only marks that directory.
                    if found["Key"] != prefix or found["Size"]:
                        yield _entry(join(directory.path, found["Key"][len(prefix) :]), found)
                for found in page.get("CommonPrefixes", ()):
                    yield SourceEntry(join(directory.path, found["Prefix"][len(prefix) : -1]), True)

    @contextmanager
    def open(self, file: SourceEntry) -> Iterator[Content]:
        arguments = {"Bucket": self.bucket, "Key": self._key(file.path)}
        with _translated():
            response = self._client.get_object(**arguments)
        with closing(response["Body"]) as body:

            def read(size: int) -> bytes:
                with _translated():
                    return bytes(body.read(size))

            # A listing may have fractions of a second, which the header lacks.
            if abs(to_microseconds(response["LastModified"]) - (file.mtime or 0)) >= 1_000_000:
                raise ContentChanged("changed during the import; run the command again")
            content_type = representation.storable_content_type(response.get("ContentType"))
            headers, omitted = None, None
            try:
                headers = _stored_headers(response, {})
                if response.get("TagCount"):
                    with _translated():
                        tags = self._client.get_object_tagging(**arguments)["TagSet"]
                    headers = _stored_headers(response, {tag["Key"]: tag["Value"] for tag in tags})
            except (BadRequest, PermissionError) as error:
                omitted = Skipped(f"imported without its {'metadata' if headers is None else 'tags'}: {error}")
            yield Content(file, read, None if content_type in _GENERIC_TYPES else content_type, headers, omitted)


def _create_client(backend: BackendConfig, ca_file: str | None) -> Any:
    settings: dict[str, Any] = {}
    options: dict[str, Any] = {"retries": {"mode": "standard"}, "max_pool_connections": _MAX_CONNECTIONS}
    if backend.s3_bucket_name is not None and not any(os.environ.get(name) for name in _OWN_SETTINGS):
        settings = {"endpoint_url": backend.s3_endpoint, "region_name": backend.s3_region}
        options["s3"] = {"addressing_style": backend.s3_addressing}
        if backend.s3_access_key is not None and backend.s3_secret_key is not None:
            settings["aws_access_key_id"] = backend.s3_access_key.reveal()
            settings["aws_secret_access_key"] = backend.s3_secret_key.reveal()
    config = botocore.config.Config(**options)
    return botocore.session.Session().create_client("s3", config=config, verify=ca_file, **settings)


def _entry(path: str, found: Mapping[str, Any]) -> SourceEntry:
    return SourceEntry(path, False, found["Size"], to_microseconds(found["LastModified"]))


def _stored_headers(response: Mapping[str, Any], tags: Mapping[str, str]) -> dict[str, str]:
    sent = response["ResponseMetadata"]["HTTPHeaders"]
    stored = {
        name.lower(): representation.storable_header(name, sent[name.lower()])
        for name in STORED_HEADERS
        if sent.get(name.lower())
    }
    metadata = {key: as_ascii(value) for key, value in response.get("Metadata", {}).items()}
    return stored | user_attributes.to_headers(tags, metadata)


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
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        raise {403: PermissionError, 404: FileNotFoundError}.get(status, CallFSError)(str(error)) from None
    except (botocore.exceptions.BotoCoreError, urllib3.exceptions.HTTPError) as error:
        raise CallFSError(str(error)) from None
