"""The values of the methods for share links."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any


@dataclass(frozen=True, slots=True)
class Link:
    """
    A share link, which works without an API key.

    :ivar expires_at: the expiry time, in UTC.
    """

    url: str
    token: str
    expires_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnLink:
    """
    A link that has neither expired nor been used up.

    :ivar id: the ID used to revoke the link. It does not grant access through the link.
    :ivar path: the current path of the file or directory, or ``None`` if the caller can no longer see it.
    :ivar is_upload: whether the link lets others upload files to the directory.
    :ivar max_uses: the number of allowed transfers, or 0 if they are unlimited.
    :ivar uses: the number of completed transfers. Unlimited transfers are not counted.
    :ivar created_by: the user who created the link.
    :ivar include_private: whether a download link to a directory shows its creator's private entries. It is
        ``None`` for other links.
    :ivar deleted_path: the path of a target that is in the trash. The link works again after a restore.
    :ivar is_own: whether the caller created it.
    :ivar is_suspended: whether it does not work at present, for example because its creator is disabled.
    :ivar within: a directory above the target, if the link is another user's and the caller cannot see its target.
    """

    id: str
    path: str | None
    is_upload: bool
    max_uses: int
    uses: int
    has_password: bool
    expires_at: datetime
    created_by: str | None = None
    include_private: bool | None = None
    deleted_path: str | None = None
    is_own: bool = True
    is_suspended: bool = False
    within: str | None = None


def parse_own_link(item: Mapping[str, Any]) -> OwnLink:
    """Parse an item of the link list."""
    return OwnLink(
        id=item["id"],
        path=item["path"],
        is_upload=item["kind"] == "upload",
        max_uses=item["max_uses"],
        uses=item["uses"],
        has_password=item["has_password"],
        expires_at=datetime.fromisoformat(item["expires_at"]),
        created_by=item.get("created_by"),
        include_private=item.get("include_private"),
        deleted_path=item.get("deleted_path"),
        is_own=item["own"],
        is_suspended=item["suspended"],
        within=item.get("within"),
    )
