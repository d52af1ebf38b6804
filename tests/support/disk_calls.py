"""Records the calls that make files and names durable, in order: a killed process shows no missing fsync."""

import os
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple
from unittest import mock


class DiskCall(NamedTuple):
    """
    A call that the file system carried out.

    :param kind: ``fsync`` (``fdatasync``, too), ``rename`` (``replace``, too), ``unlink``, ``link``, ``mkdir``, or
        ``utime``.
    :param path: what it was about, relative to the recorder's folder; for ``rename`` and ``link`` the new name.
    """

    kind: str
    path: str


class DiskCalls:
    """
    A context in which the calls about one folder, and all below it, are recorded, whatever thread makes them.

    A process that is killed loses nothing that the kernel has; so a missing fsync shows only here::

        with DiskCalls(folder) as calls:
            write_something(folder / "name")
        assert calls.seen == [("fsync", "name.new"), ("rename", "name"), ("fsync", ".")]
        assert calls.lost_names() == []

    :ivar seen: the calls, the first one first.
    """

    def __init__(self, folder: Path) -> None:
        self.seen: list[DiskCall] = []
        self._folder = folder.resolve()
        self._patches = [
            mock.patch.object(os, name, self._recorded(kind, getattr(os, name), path_argument))
            for name, kind, path_argument in (
                ("fsync", "fsync", 0),
                ("fdatasync", "fsync", 0),
                ("rename", "rename", 1),
                ("replace", "rename", 1),
                ("unlink", "unlink", 0),
                ("remove", "unlink", 0),
                ("link", "link", 1),
                ("mkdir", "mkdir", 0),
                ("utime", "utime", 0),
            )
        ]

    def __enter__(self) -> DiskCalls:
        for patch in self._patches:
            patch.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for patch in self._patches:
            patch.stop()

    def of(self, *kinds: str) -> list[DiskCall]:
        """The calls of some kinds."""
        return [call for call in self.seen if call.kind in kinds]

    def lost_names(self) -> list[DiskCall]:
        """The changes of names that a power failure could undo: their folder wasn't synchronised afterwards."""
        lost: list[DiskCall] = []
        for call in self.seen:
            if call.kind == "fsync":
                lost = [each for each in lost if os.path.dirname(each.path) != call.path.removeprefix(".")]
            elif call.kind != "utime":
                lost.append(call)
        return lost

    def _recorded(self, kind: str, function: Callable[..., Any], path_argument: int) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            path = self._relative(args[path_argument])
            if path is None:
                return function(*args, **kwargs)
            # Before the call: an fsync is only sure to cover what was there when it began.
            recorded = DiskCall(kind, path)
            self.seen.append(recorded)
            try:
                return function(*args, **kwargs)
            except BaseException:
                self.seen.remove(recorded)
                raise

        return call

    def _relative(self, target: int | str | bytes | os.PathLike[Any]) -> str | None:
        """The path of a file or a descriptor below the folder; ``None`` for others."""
        name = os.readlink(f"/proc/self/fd/{target}") if isinstance(target, int) else os.fsdecode(target)
        path = Path(os.path.abspath(name))
        return str(path.relative_to(self._folder)) if path.is_relative_to(self._folder) else None
