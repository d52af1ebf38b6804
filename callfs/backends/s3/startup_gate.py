"""
Rejects S3 operations until the bucket's identity has been verified.

A bucket that is unavailable at startup must not stop the node from serving content that is stored elsewhere.
However, an unverified bucket must be neither swept for orphans nor written to.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail

from callfs.backends.interfaces import (
    IBlobBackend,
    ICopyingBackend,
    IJoiningBackend,
    IRangeBackend,
    ISidecarBackend,
)
from callfs.errors import PeerUnavailable
from callfs.runtime.interface_proxies import make_proxy


class StartupGate:
    """
    A gate in front of a backend. It starts closed, and stays open once it has been opened.

    :ivar is_open: whether operations are allowed.
    :ivar on_opened: called when the gate opens.
    :ivar blobs: the gated backend. While the gate is closed, every operation except ``close`` fails with
        ``PeerUnavailable``.
    """

    def __init__(self, backend: IBlobBackend) -> None:
        self.is_open = False
        self.on_opened: Callable[[], None] = lambda: None
        self.blobs = make_proxy(
            backend, self._call, IBlobBackend, ICopyingBackend, IJoiningBackend, IRangeBackend, ISidecarBackend
        )

    def open_gate(self) -> None:
        """Allow operations from now on. Call this when the bucket's identity has been verified."""
        if not self.is_open:
            self.is_open = True
            self.on_opened()

    def _call[T](self, name: str, method: Callable[..., Deferred[T]], *args: Any, **kwargs: Any) -> Deferred[T]:
        if self.is_open or name == "close":
            return method(*args, **kwargs)
        return fail(PeerUnavailable("The storage for this content has been unavailable since this node started."))
