"""
A session's share of the process's memory for transfers.

A session handles one request at a time, so it counts as one transfer while it has open files. It never waits for
memory, because that would block all its other requests, and with them a mount. It takes only spare
memory, so files that stay open cannot block the transfers of others.
"""

import socket
from collections.abc import Callable
from contextlib import ExitStack

from callfs.runtime.receive_window import ReceiveWindow
from callfs.runtime.transfer_memory import TRANSFER_BYTES, TransferMemory

MIN_WINDOW_BYTES = 384 * 1024
"""The initial window. It has room for the largest packet, besides the credit that is held back."""
MAX_WINDOW_BYTES = 2 * 1024 * 1024


class SessionMemory:
    """
    The receive window of a session, and the memory that is counted for its requests and replies.

    :param seconds: a monotonic clock.
    :param connection: the session's socket.
    """

    def __init__(
        self, memory: TransferMemory, seconds: Callable[[], float], connection: socket.socket | None
    ) -> None:
        self._memory = memory
        self._connection = connection
        self._window = ReceiveWindow(memory, seconds, MIN_WINDOW_BYTES, may_idle=True)
        self._transfer: ExitStack | None = None
        self._is_writing = False

    def set_open_files(self, has_files: bool, is_writing: bool) -> None:
        """Set whether any file is open, and whether one is open for writing. Without files, nothing is counted."""
        if has_files and self._transfer is None:
            self._transfer = ExitStack()
            self._transfer.enter_context(self._memory.stream())
            self._transfer.callback(
                self._memory.return_spare, self._memory.take_spare(TRANSFER_BYTES, may_idle=True)
            )
            self._memory.limit_unsent(self._connection)
        elif not has_files and self._transfer is not None:
            self._transfer.close()
            self._transfer = None
        if is_writing and not self._is_writing:
            self._window.open(MAX_WINDOW_BYTES)
        elif self._is_writing and not is_writing:
            self._window.reset()
        self._is_writing = is_writing

    def note_consumed(self, count: int) -> None:
        """Record that a request has been taken from the input."""
        window = self._window
        if window.release(count) and self._is_writing:
            window.grow(MAX_WINDOW_BYTES - window.size)

    def take_credit(self) -> int:
        """Return the amount by which to open the window now, or 0."""
        return self._window.announce(at_least=self._window.size // 8)
