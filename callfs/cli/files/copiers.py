"""Copies single files from one tree to another: uploads, downloads and copies on or between servers."""

import os
import stat
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from callfs.cli.files.failures import FORCE_HINT, ChangedSinceListing, NameCollision, hint
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item, Tree
from callfs.client import (
    ChecksumMismatch,
    ContentChanged,
    Entry,
    FileAlreadyExists,
    PreconditionFailed,
)
from callfs.client.bodies import Progress
from callfs.client.local_modes import is_private_mode
from callfs.client.readers import KEEP, LOCAL, PRIVATE, SOURCE
from callfs.runtime.portable import local_os


class Copier(Protocol):
    """A source tree, a target tree, and the way to copy a file between them."""

    @property
    def source(self) -> Tree:
        """The tree that is read."""

    @property
    def target(self) -> Tree:
        """The tree that is changed."""

    def copy(self, item: Item, path: str, progress: Progress, *, intent: str | None, is_new: bool) -> str | None:
        """
        Copy a source file to a path in the target. Return :attr:`callfs.client.Stored.readers`, if it is known.

        :param intent: who should read the copy. With ``keep``, not even a private source closes a replaced file. If
            ``None``, the source's current mode decides, because it may have changed since the listing.
        :param is_new: whether the path was missing from the listing of the target directory.
        """


@dataclass(frozen=True)
class Uploader:
    """
    A copier from this machine to a server.

    :param note: prints a message that does not affect the exit status.
    :param overwrite: like ``if_match`` and ``if_private``, a condition of :meth:`callfs.client.Client.write`.
    """

    source: LocalTree
    target: RemoteTree
    note: Callable[[str], object]
    content_type: str | None = None
    overwrite: bool = True
    if_match: str | None = None
    if_private: str | None = None

    def copy(self, item: Item, path: str, progress: Progress, *, intent: str | None, is_new: bool) -> str | None:
        """See :meth:`Copier.copy`."""
        local = self.source.locate(item.path)
        before = local_os.stat(local)
        if item.path and not stat.S_ISREG(before.st_mode):
            raise ChangedSinceListing
        if intent is None and stat.S_ISREG(before.st_mode) and is_private_mode(before.st_mode):
            intent = LOCAL
        try:
            stored = self.target.client.upload(
                local,
                self.target.locate(path),
                content_type=self.content_type,
                readers=None if intent == KEEP else intent,
                overwrite=self.overwrite,
                if_match=self.if_match,
                if_private=self.if_private or self.target.private_above(path),
                progress=progress,
            )
        except (ChecksumMismatch, EOFError) as error:
            if _has_changed(local, before):
                raise ContentChanged(
                    f"{local} changed while it was being read and was not uploaded; run the command again"
                ) from error
            raise
        if _has_changed(local, before):
            self.note(f"{local} changed during the upload; the server has its earlier content")
        return stored.readers


def _has_changed(path: str, before: os.stat_result) -> bool:
    try:
        now = os.stat(path)
    except OSError:
        return True
    return stat.S_ISREG(before.st_mode) and (now.st_size, now.st_mtime_ns) != (before.st_size, before.st_mtime_ns)


@dataclass(frozen=True)
class Downloader:
    """A copier from a server to this machine."""

    source: RemoteTree
    target: LocalTree

    def copy(self, item: Item, path: str, progress: Progress, *, intent: str | None, is_new: bool) -> str | None:
        """See :meth:`Copier.copy`."""
        remote, private = self.source.locate(item.path), _as_flag(intent)
        try:
            with self.target.open_parent(path) as (directory, name):
                entry = self.source.client.download(
                    remote, name, overwrite=not is_new, private=private, dir_fd=directory, progress=progress
                )
        except FileExistsError as error:
            if is_new:
                raise NameCollision from error
            raise
        self.target.note_change(path)
        return _result(entry, intent)


@dataclass(frozen=True)
class RemoteCopier:
    """
    A copier on one server, or from one server to another.

    :param overwrite: whether to replace existing files.
    :param share: whether a file that is not private itself gets the readers of its new directory.
    :param relays: whether a copy passes through this machine even within one server.
    """

    source: RemoteTree
    target: RemoteTree
    overwrite: bool
    share: bool = False
    relays: bool = False

    def copy(self, item: Item, path: str, progress: Progress, *, intent: str | None, is_new: bool) -> str | None:
        """See :meth:`Copier.copy`."""
        client, source, target = self.target.client, self.source.locate(item.path), self.target.locate(path)
        is_same_server = client is self.source.client and not self.relays
        if_private = self.target.private_above(path)
        exists = FileAlreadyExists if is_same_server else (FileAlreadyExists, PreconditionFailed)
        with hint(() if self.overwrite else exists, FORCE_HINT):
            if not is_same_server:
                entry = client.copy_from(
                    self.source.client,
                    source,
                    target,
                    overwrite=self.overwrite,
                    private=_as_flag(intent),
                    if_private=if_private,
                    progress=progress,
                )
                return _result(entry, intent)
            readers: str | None
            if intent == KEEP:
                readers = None
            elif intent is not None:
                readers = intent
            elif self.share or if_private in self.target.new_private_directories or (item.path and not is_new):
                # The target's directories protect the entry as far as necessary, and one chmod can share all later.
                readers = KEEP
            else:
                readers = SOURCE
            stored = client.copy(source, target, overwrite=self.overwrite, if_private=if_private, readers=readers)
            progress(item.size)
            return stored.readers


def _as_flag(intent: str | None) -> bool | None:
    """Return the argument ``private`` for a copy that leaves its server."""
    return None if intent is None else intent != KEEP


def _result(source: Entry, intent: str | None) -> str | None:
    """Return the result of :meth:`Copier.copy` for a copy that has left its server."""
    is_private = source.is_private if intent is None else intent != KEEP
    return PRIVATE if is_private else None
