"""The notices about copies that are private, or that are shared although their source is not."""

import threading
from collections.abc import Callable

from callfs.cli.files.remote_paths import RemotePath
from callfs.cli.files.undo import quoted

_MAX_NAMED = 10


class PrivateCopies:
    """
    The notices for one source. The first of each kind is printed at once, and the others by :meth:`finish`.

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
        self._shared_count = 0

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

    def add_shared(self, path: str, readers: str) -> None:
        """Record a copy that has the readers of its directory although its source is closed to others."""
        with self._lock:
            self._shared_count += 1
            if self._shared_count == 1:
                self._note(
                    f"{path} has the readers of its directory, so {readers} can read it; "
                    f"'callfs chmod o-r {self._arguments(path)}' makes it private"
                )

    def finish(self, unnamed: int = 0) -> None:
        """
        Report the remaining copies.

        :param unnamed: the number of further private copies, whose paths are unknown.
        """
        if self._shared_count == 2:
            self._note("1 more copy has the readers of its directory instead of those of its source")
        elif self._shared_count > 2:
            self._note(
                f"{self._shared_count - 1} more copies have the readers of their directories, not of their sources"
            )
        command = f"callfs chmod o+r {self._arguments(*sorted(self._paths))}"
        if unnamed or self._count > _MAX_NAMED:
            # Never suggest -R, which would also open the directory itself and its other private entries.
            self._note(f"{self._count + unnamed} more copies are private; 'callfs chmod o+r PATH' shares each")
        elif self._count == 1:
            self._note(f"1 more copy is private; '{command}' shares it")
        elif self._count:
            self._note(f"{self._count} more copies are private; '{command}' shares them")

    def _arguments(self, *paths: str) -> str:
        return " ".join(quoted(RemotePath(self._server, path)) for path in paths)
