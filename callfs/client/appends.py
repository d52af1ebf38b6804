"""
Appending to a file. Stored content is immutable, so an append rewrites the whole file.

The write is conditional on the version that was read, and starts over if another writer was faster. After a lost
response, only the same conditional write is repeated, which cannot succeed twice.
"""

import shutil
import tempfile
from collections.abc import Mapping
from typing import Any, BinaryIO

from callfs.client.bodies import content_type_of, part_of
from callfs.client.errors import (
    CallFSError,
    ConnectionFailed,
    ContentChanged,
    FileAlreadyExists,
    FileNotFound,
    PreconditionFailed,
)
from callfs.client.readers import PRIVATE
from callfs.client.retries import may_have_executed
from callfs.client.values import Entry, Stored
from callfs.client.writes import (
    WriteMethods,
    attribute_headers,
    encode_stored_headers,
    intent_headers,
    write_conditions,
)

_LOST_RACE = (PreconditionFailed, ContentChanged, FileAlreadyExists)
"""The errors that mean that another writer was faster."""


def append(client: WriteMethods, path: str, addition: BinaryIO, **options: Any) -> None:
    """
    Add the content of a seekable file to the end of a stored file, which is created if necessary.

    :param options: see :func:`_replace`.
    :raises ConnectionFailed: it is unknown whether the content was added.
    """
    if not addition.read(1) and not options and client.exists(path):
        return

    def attempt() -> None:
        with tempfile.TemporaryFile() as content:
            old = _download(client, path, content)
            addition.seek(0)
            shutil.copyfileobj(addition, content)
            _replace(client, path, old, content, **options)

    client._retries.run(attempt, lambda error: isinstance(error, _LOST_RACE))


def _download(client: WriteMethods, path: str, target: BinaryIO) -> Entry | None:
    """Copy a file's content and return its entry, or ``None`` if it does not exist."""
    try:
        download = client.open(path)
    except FileNotFound:
        return None
    with download:
        shutil.copyfileobj(download, target)
    return download.entry


def _replace(
    client: WriteMethods,
    path: str,
    old: Entry | None,
    content: BinaryIO,
    *,
    content_type: str | None = None,
    private: bool = False,
    tags: Mapping[str, str] | None = None,
    metadata: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
) -> None:
    """Replace one version of a file by the content before its position. The mappings add to the old ones."""
    body, attributes = part_of(content, 0, content.tell()), encode_stored_headers(headers or {})
    conditions = write_conditions(False, None)
    if old is not None:
        conditions = write_conditions(True, old.etag)
        content_type = content_type or old.content_type
        tags = {**old.tags, **(tags or {})}
        metadata = {key.lower(): value for key, value in {**old.metadata, **(metadata or {})}.items()}
        attributes = encode_stored_headers(old.headers) | attributes
    intent = PRIVATE if private else None
    options = conditions | attributes | attribute_headers(tags, metadata) | intent_headers(intent)
    is_uncertain = False

    def send() -> Stored:
        return client._with_readers(
            client._write(path, body, content_type or content_type_of(path), options), intent
        )

    def should_repeat(error: CallFSError) -> bool:
        nonlocal is_uncertain
        is_uncertain |= may_have_executed(error)
        return may_have_executed(error)

    try:
        client._retries.run(send, should_repeat)
    except CallFSError as error:
        if not is_uncertain:
            raise
        # Even the expected checksum would prove nothing, because another writer may have added the same bytes.
        raise ConnectionFailed(
            f"a response was lost, so the data may have been appended to {path}; check the file before retrying",
            sent=True,
        ) from error
