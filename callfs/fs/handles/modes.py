"""
The modes of the entries that a session creates.

A requested mode reflects the client's umask, which says nothing about who should read an entry here. A new entry
therefore gets the default mode, unless the session appears to be copying or saving something private.
That guess is frozen: never extend it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from callfs import paths
from callfs.fs.handles.file import File, SessionState
from callfs.fs.session import Session
from callfs.metadata.backup_names import is_temporary_name
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.vacancies import SAVE_TIME
from callfs.model import FILE_MODE, Inode
from callfs.permissions import OTHERS_MAY_READ

_OWNER_MAY_EXECUTE = 0o100
_EXECUTABLE_MODE = 0o755
_MAX_DIRECTORIES = 256
_MAX_FILES = 256


class Created(NamedTuple):
    """
    A file that the session has lately created.

    :param is_guarded: whether only this session has made it private. Its ``chmod`` can undo that.
    :param has_local_mode: whether a ``chmod`` did that, and not the guess.
    """

    file: File
    is_guarded: bool
    has_local_mode: bool = False

    def has_local_mode_for(self, inode: Inode) -> bool:
        """Return whether the stored file has the session's own content, and is private through its ``chmod``."""
        own = self.file.inode
        is_own = own is not None and own.content_id == inode.content_id
        return self.has_local_mode and is_own and not inode.mode & OTHERS_MAY_READ


class CreationModes:
    """The evidence of one session from which the modes of its new entries follow."""

    def __init__(self, state: SessionState) -> None:
        self._state = state
        self._last_private: str | None = None
        """The path of the last file that was opened for reading, if it was private."""
        self._directories: dict[str, int] = {}
        """The private modes that were requested for the latest new directories."""
        self._files: dict[str, Created] = {}

    def note_file(self, path: str, file: File, is_guarded: bool) -> None:
        """Record that a file is being created at a path, or has been put in place there."""
        self._files[path] = Created(file, is_guarded)
        if len(self._files) > _MAX_FILES:
            del self._files[next(iter(self._files))]

    def created(self, path: str, inode: Inode | None) -> Created | None:
        """Return the record of the file at a path, if it is still the one that the session has created."""
        created = self._files.get(path)
        if created is None or created.file.is_removed:
            return None
        own = created.file.inode
        if own is None or inode is None:
            return created if own is inode else None
        # Some editors create an empty temporary file, and open it again to fill it.
        is_same = own.id == inode.id and (own.content_id == inode.content_id or not own.size)
        return created if is_same and self._state.context.now() < own.ctime + SAVE_TIME else None

    def guard(self, path: str, inode: Inode | None) -> None:
        """Record that the session has closed its new file. rsync does that before it sets the final mode."""
        if (created := self.created(path, inode)) is not None:
            self._files[path] = Created(created.file, is_guarded=True, has_local_mode=True)

    def forget_file(self, path: str) -> None:
        """Record that a file is no longer as the session created it."""
        self._files.pop(path, None)

    def note_read(self, file: File) -> None:
        """Record that a file was opened for reading."""
        self._last_private = None if file.mode & OTHERS_MAY_READ else file.path

    def note_directory(self, path: str, requested: int | None) -> None:
        """Record that a directory was created with the default mode."""
        self._directories.pop(path, None)
        if requested is not None and not requested & OTHERS_MAY_READ:
            self._directories[path] = requested
            if len(self._directories) > _MAX_DIRECTORIES:
                # A copy is finished with every directory but the ancestors of the current one.
                self._directories = {k: v for k, v in self._directories.items() if paths.is_within(path, k)}

    def forget(self, path: str) -> None:
        """Record that an entry was moved, removed or given a mode."""
        self._directories.pop(path, None)

    def of_file(self, path: str, requested: int | None) -> int:
        """Return the mode of a new file."""
        if requested is None:
            return FILE_MODE
        is_copy = any(not file.mode & OTHERS_MAY_READ for file in self._sources())
        if not requested & OTHERS_MAY_READ and (is_copy or self._may_replace_private(path)):
            return requested
        return _EXECUTABLE_MODE if requested & _OWNER_MAY_EXECUTE else FILE_MODE

    async def protect_copied_directories(self, session: Session, path: str) -> None:
        """
        Before a file is created, make its new ancestors private if they are copies of private directories.

        That is so if the session is reading a file at the same relative path in such a directory, like ``cp -r``.
        """
        for directory in [each for each in paths.ancestors(path) if each in self._directories]:
            relative = path[len(directory) :]
            sources = [file.path[: -len(relative)] for file in self._sources() if file.path.endswith(relative)]
            for source in sources:
                if (
                    not paths.is_within(directory, source)
                    and not (await session.stat(source)).mode & OTHERS_MAY_READ
                ):
                    await session.set_attributes(directory, AttributeChanges(mode=self._directories[directory]))
                    del self._directories[directory]
                    break

    def _sources(self) -> Iterator[File]:
        return (file for file in self._state.files if file.readers)

    def _may_replace_private(self, path: str) -> bool:
        original, name = self._last_private, paths.name(path)
        if original is None or paths.parent(original) != paths.parent(path):
            return False
        return is_temporary_name(name) or name.startswith(("tmp", paths.name(original)))
