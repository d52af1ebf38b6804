"""The notices about copies that the other users of their directory cannot read."""

from __future__ import annotations

import threading
from collections.abc import Callable

from callfs.cli.files.remote_paths import RemotePath
from callfs.cli.files.undo import quoted

_MAX_NAMED = 10


class PrivateCopies:
    """
    The private copies of one source. The first is reported at once, and the others together by :meth:`finish`.

    :param server: the name of the copies' server, unless it is the default one.
    :param note: prints a message.
    """

    def __init__(self, server: str, note: Callable[[str], object]) -> None:
        self._server = server
        self._note = note
        self._lock = threading.Lock()
        self._has_noted = False
        self._count = 0
        """The number of copies that have not been reported."""
        self._paths: list[str] = []
        """The first of those copies."""

    def add(self, path: str, readers: str, was_shared: bool = False) -> None:
        """
        Record a private copy.

        :param readers: the users and groups that can read its directory.
        :param was_shared: whether they could read the file that it replaced. That is always reported at once.
        """
        with self._lock:
            if was_shared or not self._has_noted:
                self._has_noted = True
                command = f"callfs chmod o+r {self._arguments(path)}"
                self._note(f"{path} is private, so {readers} cannot read it; '{command}' shares it")
                return
            self._count += 1
            if self._count <= _MAX_NAMED:
                self._paths.append(path)

    def finish(self) -> None:
        """Report the remaining copies."""
        command = f"callfs chmod o+r {self._arguments(*sorted(self._paths))}"
        if self._count == 1:
            self._note(f"1 more copy is private; '{command}' shares it")
        elif self._count > _MAX_NAMED:
            # Never suggest -R, which would also open the directory itself and its other private entries.
            self._note(f"{self._count} more copies are private; 'callfs chmod o+r PATH' shares each")
        elif self._count:
            self._note(f"{self._count} more copies are private; '{command}' shares them")

    def _arguments(self, *paths: str) -> str:
        return " ".join(quoted(RemotePath(self._server, path)) for path in paths)
