"""Stubs for the features that need a dedicated connection and are unavailable on a multiplexed stream."""

from __future__ import annotations

from typing import NoReturn

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import DetachedSocket
from callfs.backends.sidecars import Checksums
from callfs.web.server.http.front_end import Upgraded


class FramedTransport:
    """
    A mixin for a :class:`callfs.web.server.http.exchange.ExchangeTransport` whose output is framed in user space.
    """

    bytes_sent: int

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the connection accepts more data."""
        return self.bytes_sent

    def send_file(
        self, descriptor: int, start: int, length: int, checksums: Checksums | None
    ) -> Deferred[int] | None:
        """Return ``None``, because framed output cannot use ``sendfile``."""
        return None

    def can_splice(self) -> bool:
        """Return false, because framed output cannot use ``splice``."""
        return False

    def send_socket(self, source: DetachedSocket, length: int) -> Deferred[int] | None:
        """Return ``None``, because framed output cannot use ``splice``."""
        return None

    def hand_over(self, upgraded: Upgraded) -> NoReturn:
        """Raise, because only HTTP/1.1 has upgrades."""
        raise NotImplementedError
