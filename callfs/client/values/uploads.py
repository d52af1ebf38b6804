"""The values of the methods for unfinished uploads."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class UnfinishedUpload:
    """
    A resumable upload or S3 multipart upload that has not been completed.

    :ivar path: the destination, or ``None`` for a part of a parallel upload.
    :ivar offset: the number of bytes received.
    :ivar length: the total size, or ``None`` if it has not been declared yet.
    """

    id: str
    path: str | None
    user: str
    offset: int
    length: int | None
    expires_at: datetime


def parse_upload(item: Mapping[str, Any]) -> UnfinishedUpload:
    """Parse an item of the upload list."""
    return UnfinishedUpload(
        id=item["id"],
        path=item["path"] or None,
        user=item["user"],
        offset=item["offset"],
        length=item["length"],
        expires_at=datetime.fromisoformat(item["expires"]),
    )
