"""Copies single files from one tree to another: uploads, downloads and copies on or between servers."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import Protocol

from callfs.cli.files.failures import FORCE_HINT, ChangedSinceListing, NameCollision, hint
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item, Tree
from callfs.client import (
    ApiError,
    CallFSError,
    ChecksumMismatch,
    ContentChanged,
    FileAlreadyExists,
    FileNotFound,
    PreconditionFailed,
)
from callfs.client.bodies import Progress


class Copier(Protocol):
    """A source tree, a target tree, and the way to copy a file between them."""

    @property
    def source(self) -> Tree:
        """The tree that is read."""

    @property
    def target(self) -> Tree:
        """The tree that is changed."""

    def copy(self, item: Item, path: str, progress: Progress, *, private: bool | None, is_new: bool) -> bool:
        """
        Copy a source file to a path in the target. Return whether the copy has to be private.

        :param private: whether other users must be unable to read the copy, even while it is being written. If
            ``None``, the source's current mode decides, because it may have changed since the listing.
        :param is_new: whether the path was missing from the listing of the target directory.
        """


@dataclass(frozen=True)
class Uploader:
    """
    A copier from this machine to a server.

    :param note: prints a message that does not affect the exit status.
    """

    source: LocalTree
    target: RemoteTree
    note: Callable[[str], object]
    content_type: str | None = None

    def copy(self, item: Item, path: str, progress: Progress, *, private: bool | None, is_new: bool) -> bool:
        """See :meth:`Copier.copy`."""
        local = self.source.locate(item.path)
        before = os.stat(local)
        if item.path and not stat.S_ISREG(before.st_mode):
            raise ChangedSinceListing
        if private is None:
            private = stat.S_ISREG(before.st_mode) and not before.st_mode & stat.S_IROTH
        try:
            self.target.client.upload(
                local,
                self.target.locate(path),
                content_type=self.content_type,
                private=private,
                if_private=self.target.private_above(path),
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
        return private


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

    def copy(self, item: Item, path: str, progress: Progress, *, private: bool | None, is_new: bool) -> bool:
        """See :meth:`Copier.copy`."""
        remote = self.source.locate(item.path)
        try:
            with self.target.open_parent(path) as (directory, name):
                entry = self.source.client.download(
                    remote, name, overwrite=not is_new, private=private, dir_fd=directory, progress=progress
                )
        except FileExistsError as error:
            if is_new:
                raise NameCollision from error
            raise
        return entry.is_private if private is None else private


@dataclass(frozen=True)
class RemoteCopier:
    """
    A copier on one server, or from one server to another.

    :param overwrite: whether to replace existing files.
    :param share: whether a file that is not private itself gets the readers of its new directory.
    :param keep_mtime: whether a copy gets the modification time of its source. It then passes through this machine.
    """

    source: RemoteTree
    target: RemoteTree
    overwrite: bool
    share: bool = False
    keep_mtime: bool = False

    def copy(self, item: Item, path: str, progress: Progress, *, private: bool | None, is_new: bool) -> bool:
        """See :meth:`Copier.copy`."""
        client, source, target = self.target.client, self.source.locate(item.path), self.target.locate(path)
        is_same_server = client is self.source.client and not self.keep_mtime
        if_private = self.target.private_above(path)
        exists = FileAlreadyExists if is_same_server else (FileAlreadyExists, PreconditionFailed)
        with hint(() if self.overwrite else exists, FORCE_HINT):
            if not is_same_server:
                entry = client.copy_from(
                    self.source.client,
                    source,
                    target,
                    overwrite=self.overwrite,
                    private=private,
                    if_private=if_private,
                    keep_mtime=self.keep_mtime,
                    progress=progress,
                )
                return entry.is_private if private is None else private
            # The server gives a new copy the mode of its source, but a replaced file keeps its own.
            if private is None:
                private = self.overwrite and self.source.stat(item.path).private
            # A new private directory protects its entries, and one chmod can share all of them later.
            share = not private and (self.share or if_private in self.target.new_private_directories)
            with self._restricting(path) if private and self.overwrite else nullcontext():
                stored = client.copy(source, target, overwrite=self.overwrite, if_private=if_private, share=share)
            if share and self.share and stored.created:
                self._ensure_shared(source, target, stored.etag)
            progress(item.size)
            return private

    @contextmanager
    def _restricting(self, path: str) -> Iterator[None]:
        """Make an existing file private before it is overwritten."""
        old = None
        with suppress(FileNotFound):
            if not (existing := self.target.stat(path)).is_directory and not existing.private:
                self.target.restrict(existing)
                old = existing.entry
        try:
            yield
        except CallFSError as error:
            # The mode is not restored, because another write of private content may rely on it by now.
            if old is not None:
                error.add_note(f"{old.path} was made private for the copy, and still is")
            raise

    def _ensure_shared(self, source: str, target: str, etag: str) -> None:
        """Open a new copy that a server up to 0.3.0 has made private, because it ignores ``share``."""
        client = self.target.client
        if client.stat(target).is_private and not (original := client.stat(source)).is_private:
            with hint(ApiError, "the copy exists, but is private because the server is too old for --share"):
                client.change(target, mode=original.mode, if_match=etag)
