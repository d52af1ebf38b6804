"""The limit on the lifetime of links, which also applies to those that already exist."""

from __future__ import annotations

from dataclasses import dataclass

from callfs.errors import BadRequest
from callfs.model import MAX_LINK_SECONDS, Link

_SECOND = 1_000_000


@dataclass
class LinkLifetime:
    """
    The current value of ``limits.max_link_expiry``.

    :param max_seconds: replaced when the configuration is reloaded.
    """

    max_seconds: int = MAX_LINK_SECONDS

    def check(self, expiry_seconds: int) -> None:
        """Raise :class:`callfs.errors.BadRequest` unless a new link may have this lifetime."""
        if not 1 <= expiry_seconds <= self.max_seconds:
            raise BadRequest(f"expiry_seconds must be a whole number from 1 to {self.max_seconds}")

    def end_of(self, link: Link) -> int:
        """Return the time at which a link expires, which is earlier than stored if the limit has been lowered."""
        if self.max_seconds == MAX_LINK_SECONDS:
            return link.expires_at
        return min(link.expires_at, link.created_at + self.max_seconds * _SECOND)
