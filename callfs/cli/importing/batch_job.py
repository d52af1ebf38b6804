"""Imports one batch: creates its directories, copies the files that differ, and removes the moved ones."""

import hashlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.cli.files.failures import EXPECTED_ERRORS, Skipped, continuing
from callfs.cli.files.trees import parent
from callfs.cli.importing import attributes, plan
from callfs.cli.importing.batches import MAX_BATCH_BYTES, MAX_SMALL_BYTES, Batch
from callfs.cli.importing.directory import DirectorySource
from callfs.cli.importing.node import sha256_of
from callfs.cli.importing.run import ImportRun, Stopped
from callfs.cli.importing.source import Attributes, Content, SourceEntry
from callfs.client import CallFSError, ChecksumMismatch, ContentChanged, ContentLost
from callfs.client.errors import is_local_error
from callfs.fs.imports.operations import (
    MOVED,
    Existing,
    MakeDirectory,
    Operation,
    Store,
    Update,
    Verify,
    origin_mark,
)

_CHUNK_BYTES = 1024 * 1024


class _Directory(NamedTuple):
    """
    A directory that is ready for its entries.

    :param is_exposed: see :func:`callfs.cli.importing.plan.mode_for`.
    :param inside: the ID of the nearest private directory, starting with this one.
    :param is_merged: whether it existed, and its readers get the new entries of a private source directory.
    :param ignores_modes: whether the source is local, and the directory is in a home or a share.
    """

    is_exposed: bool = False
    inside: str | None = None
    is_merged: bool = False
    ignores_modes: bool = False


class _Copy(NamedTuple):
    """A file of the source, and its identical copy on the node."""

    entry: SourceEntry
    stored: Existing


class BatchJob:
    """The import of one batch."""

    def __init__(self, run: ImportRun, batch: Batch) -> None:
        self._run = run
        self._batch = batch
        self._directories: dict[str, _Directory] = {}
        self._above_root = _Directory(ignores_modes=run.ignores_modes)
        self._pending: list[tuple[SourceEntry, Operation]] = []
        self._pending_bytes = 0
        self._copies: list[_Copy] = []
        self._identical: list[tuple[SourceEntry, Existing, _Directory]] = []
        """The files that have the same content in the destination, according to its metadata."""
        self._found: set[str] = set()
        """The files whose identical copies have other origins."""
        self._damaged: set[str] = set()
        """The files whose identical copies turned out to be lost or damaged."""

    def __call__(self) -> None:
        """Import the batch, and report the entries that fail."""
        run, directories, files = self._run, self._batch.directories, self._batch.files
        found = run.node.inspect([run.target(entry) for entry in (*directories, *files)])
        self._prepare_directories(found[: len(directories)])
        for entry, existing in zip(files, found[len(directories) :], strict=True):
            # A single file as the source has no directory. Otherwise, a missing one has been reported.
            directory = self._directories.get(parent(entry.path)) if entry.path else self._above_root
            if directory is not None:
                self._attempt(self._import_file, entry, existing, directory)
            run.meter.finish_file()
        results: list[Existing | CallFSError] = [existing for _, existing, _ in self._identical]
        if run.options.checksum or run.options.move:
            results = self._verify([_Copy(entry, existing) for entry, existing, _ in self._identical])
        for identical, result in zip(self._identical, results, strict=True):
            self._attempt(self._keep_or_repair, *identical, result)
        self._send_pending()
        if run.options.move and self._copies:
            self._remove_sources()

    def _attempt(self, step: Callable[..., None], entry: SourceEntry, *arguments: object) -> None:
        """Run a step for one file, and report its failure."""
        if self._run.stopped.is_set():
            raise Stopped
        with continuing(self._run.report, entry.path):
            step(entry, *arguments)
        if self._pending_bytes > MAX_BATCH_BYTES:  # the files have grown since they were listed
            self._send_pending()

    def _verify(self, copies: list[_Copy]) -> list[Existing | CallFSError]:
        """Have the node read copies back."""
        return self._run.node.execute([Verify(self._run.target(entry), stored.sha256) for entry, stored in copies])

    def _prepare_directories(self, found: list[Existing | None]) -> None:
        run, entries = self._run, self._batch.directories
        planned: dict[str, _Directory] = {}
        operations: dict[str, MakeDirectory | Update] = {}
        results: dict[str, Existing | Exception | None] = {}
        for entry, existing in zip(entries, found, strict=True):
            outer = planned.get(parent(entry.path)) if entry.path else self._above_root
            if outer is None:
                continue
            results[entry.path] = existing
            if existing is not None and run.source.may_be_download:
                outer = outer._replace(ignores_modes=existing.ignores_modes)
            mode = self._mode(entry, existing, outer)
            try:
                operation, is_exposed = plan.plan_directory(
                    run.target(entry), existing, run.owner(entry), mode, bool(entry.path) and mode == entry.mode
                )
            except OSError as error:
                results[entry.path] = error
                continue
            if isinstance(operation, MakeDirectory) and run.source.has_implicit_directories:
                operation = replace(operation, is_implicit=True)
            if operation is not None and plan.is_private(operation.mode):
                run.made_private.add(entry.path)
            # A directory that keeps its mode protects nothing that its parent exposes.
            is_exposed |= mode is None and outer.is_exposed
            is_exposed |= mode is None and not outer.ignores_modes and plan.is_private(entry.mode)
            planned[entry.path] = self._plan_entries(entry, existing, outer, is_exposed)
            if isinstance(operation, Update):
                self._announce_restriction(operation.path, operation.mode, existing)
            if operation is not None and not run.options.dry_run:
                operations[entry.path] = operation
                run.owners.add(run.owner(entry))
        results.update(zip(operations, run.node.execute(list(operations.values())), strict=True))
        for index, entry in enumerate(entries):
            above = self._directories.get(parent(entry.path)) if entry.path else self._above_root
            result = results.get(entry.path)
            if above is None or isinstance(result, Exception):
                self._skip_directory(entry, result if above is not None else None)
                continue
            is_private = result is not None and plan.is_private(result.mode)
            # Another client may have created the directory first.
            is_ours = is_private and result is not None and result.owner == run.owner(entry)
            lost_race = entry.path in operations and not is_ours
            is_exposed = planned[entry.path].is_exposed or (
                lost_race and plan.is_private(operations[entry.path].mode)
            )
            inside = result.id if result is not None and is_private else above.inside
            self._directories[entry.path] = planned[entry.path]._replace(is_exposed=is_exposed, inside=inside)
            if run.options.dry_run and result is None and index >= self._batch.inherited:
                run.announce("would create", paths.subtree_start(run.target(entry)))

    def _plan_entries(
        self, entry: SourceEntry, existing: Existing | None, outer: _Directory, is_exposed: bool
    ) -> _Directory:
        """Return the rules for the entries of a directory."""
        if existing is None:
            self._record_merge(entry, outer)
            return _Directory(is_exposed and not outer.ignores_modes, ignores_modes=outer.ignores_modes)
        is_merged = not is_exposed and (outer.is_merged or plan.is_private(entry.mode))
        return _Directory(is_exposed, is_merged=is_merged, ignores_modes=outer.ignores_modes)

    def _record_merge(self, new: SourceEntry, directory: _Directory) -> None:
        if directory.ignores_modes and (plan.is_private(new.mode) or directory.is_exposed):
            self._run.shared_entries[new.path] = new
        elif plan.is_private(new.mode):
            if not self._is_below_new_private(new.path):
                self._run.private_entries[new.path] = new
        elif directory.is_exposed:
            self._run.withheld.setdefault(paths.parent(self._run.target(new)), new)
        elif directory.is_merged:
            self._run.merged.add(paths.parent(self._run.target(new)))

    def _is_below_new_private(self, path: str) -> bool:
        """Return whether this import makes an ancestor of a source path private."""
        while path:
            if (path := parent(path)) in self._run.made_private:
                return True
        return False

    def _mode(self, entry: SourceEntry, existing: Existing | None, directory: _Directory) -> int | None:
        """Return the mode of an entry's copy, or ``None`` if an existing one keeps its readers."""
        if directory.ignores_modes:
            return None
        is_readable = existing is not None and not plan.is_private(existing.mode)
        if is_readable and self._run.source.may_be_download:
            return None
        return plan.mode_for(entry, directory.is_exposed)

    def _skip_directory(self, entry: SourceEntry, error: object) -> None:
        """Record that a directory's entries are skipped. Several batches may fail on it, but one reports that."""
        run = self._run
        is_first = entry.path not in run.failed_directories
        run.failed_directories.add(entry.path)
        if isinstance(error, Exception) and is_first:
            run.report(error, entry.path)

    def _import_file(self, entry: SourceEntry, existing: Existing | None, directory: _Directory) -> None:
        run, path, origin = self._run, self._run.target(entry), self._run.origin(entry)
        if existing is None:
            self._record_merge(entry, directory)
            self._copy(entry, None, directory, origin)
            return
        if existing.size == entry.size:
            entry = run.source.describe(entry)
        wanted = replace(entry, mode=self._mode(entry, None, directory))
        if plan.must_copy(path, wanted, existing, origin, run.owner(entry), run.options, lambda: self._hash(entry)):
            if plan.is_private(wanted.mode) and self._mode(entry, existing, directory) is None:
                run.shared_entries[entry.path] = entry
            self._copy(entry, existing, directory, origin)
            return
        if not existing.is_copy_of(origin):
            self._found.add(entry.path)
            if run.options.move and existing.mark != MOVED and run.source.may_be_destination:
                raise Skipped(f"not removed, because this FUSE mount may show {path} itself")
        self._identical.append((entry, existing, directory))

    def _keep_or_repair(
        self, entry: SourceEntry, existing: Existing, directory: _Directory, verified: Existing | CallFSError
    ) -> None:
        run, path = self._run, self._run.target(entry)
        if isinstance(verified, ContentLost | ChecksumMismatch):
            self._damaged.add(entry.path)
            # A repair must not let later runs replace a file that they could not replace before.
            self._copy(entry, existing, directory, None if entry.path in self._found else run.origin(entry))
            return
        if isinstance(verified, CallFSError):
            verified.add_note("the existing copy could not be verified")
            raise verified
        run.meter.add_bytes(entry.size)
        wanted = replace(entry, mode=self._mode(entry, existing, directory))
        self._announce_restriction(path, wanted.mode, existing)
        changes = run.plan_attributes(entry, existing)
        update = plan.plan_update(path, wanted, existing, run.origin(entry), changes, run.options.move)
        if update is None or not update.changes_attributes:
            run.count(unchanged=1)
        elif run.options.dry_run:
            run.count_update(path)
        if update is None or run.options.dry_run:
            self._copies.append(_Copy(entry, existing))
        else:
            self._pending.append((entry, update))
        run.report_omitted(entry)

    def _announce_restriction(self, path: str, mode: int | None, existing: Existing | None) -> None:
        if existing is not None and plan.is_private(mode) and not plan.is_private(existing.mode):
            self._run.announce("would make private" if self._run.options.dry_run else "making private", path)

    def _hash(self, entry: SourceEntry) -> bytes:
        if entry.sha256 is not None:
            return entry.sha256
        with self._run.source.open(entry) as content:
            return sha256_of(self._chunks(content, is_progress=False))

    def _copy(
        self, entry: SourceEntry, existing: Existing | None, directory: _Directory, origin: bytes | None
    ) -> None:
        run, path = self._run, self._run.target(entry)
        self._announce_restriction(path, self._mode(entry, existing, directory), existing)
        if run.options.dry_run:
            run.source.check_readable(entry)
            if entry.attributes is None:
                entry = run.source.describe(entry)
            action = ("move to" if run.options.move else "copy to") if existing is None else "replace"
            run.announce("would repair" if entry.path in self._damaged else f"would {action}", path)
            run.count(copied=1, bytes=entry.size, replaced=int(existing is not None))
            run.report_omitted(entry)
            return
        with run.source.open(entry) as content:
            entry = content.entry
            run.owners.add(owner := run.owner(entry))
            given = entry.attributes or Attributes()
            if origin is not None and given.omitted is not None:
                origin += plan.INCOMPLETE
            operation = Store(
                path,
                owner,
                self._mode(entry, existing, directory),
                entry.mtime,
                attributes.content_type(path, entry),
                given.headers,
                None if run.options.move else origin,
                None if existing is None else existing.etag,
                directory.inside,
                entry.size,
                version=attributes.marked_version(path, entry),
                is_application=run.source.is_written_by_applications,
            )
            if entry.size > MAX_SMALL_BYTES:
                self._stored(entry, operation, run.node.store(operation, self._chunks(content), content.fd))
            else:
                data = b"".join(self._chunks(content))
                self._pending.append((entry, replace(operation, data=data, sha256=hashlib.sha256(data).digest())))
                self._pending_bytes += len(data)
        run.report_omitted(entry)

    def _chunks(self, content: Content, is_progress: bool = True) -> Iterator[bytes]:
        """Yield a file's content, and check its size."""
        run, missing = self._run, content.entry.size
        while chunk := content.read(min(missing + 1, _CHUNK_BYTES)):
            if run.stopped.is_set():
                raise Stopped
            if (missing := missing - len(chunk)) < 0:
                break
            if is_progress:
                run.meter.add_bytes(len(chunk))
            yield chunk
        if missing:
            raise ContentChanged("skipped because its size changed while it was being read; run the command again")

    def _send_pending(self) -> None:
        pending, self._pending, self._pending_bytes = self._pending, [], 0
        errors = []
        results = self._run.node.execute([operation for _, operation in pending])
        for (entry, operation), result in zip(pending, results, strict=True):
            if isinstance(result, CallFSError):
                errors.append((result, entry.path))
            elif isinstance(operation, Store):
                self._stored(entry, operation, result)
            else:
                self._copies.append(_Copy(entry, result))
                if isinstance(operation, Update) and operation.changes_attributes:
                    self._run.count_update(operation.path)
        for error, path in errors:
            self._run.report(error, path)

    def _stored(self, entry: SourceEntry, operation: Store, result: Existing) -> None:
        self._copies.append(_Copy(entry, result))
        self._run.count(copied=1, bytes=entry.size, replaced=int(operation.replaces is not None))
        if operation.replaces is not None:
            self._run.announce("repaired" if entry.path in self._damaged else "replaced", operation.path)

    def _remove_sources(self) -> None:
        """Remove each file whose copy the node can read back."""
        run, source, copies = self._run, self._run.source, self._copies
        assert isinstance(source, DirectorySource)
        if run.options.dry_run:
            for entry, _ in copies:
                run.announce("would remove", source.locate(entry.path))
            return
        kept: list[tuple[_Copy, Exception]] = []
        for copy, result in zip(copies, self._verify(copies), strict=True):
            try:
                if isinstance(result, CallFSError):
                    result.add_note("the copy could not be verified")
                    raise result
                source.remove(copy.entry, copy.stored.sha256)
                run.count(removed=1)
            except EXPECTED_ERRORS as error:
                # If another program has removed the source, the copy may be the only one.
                if not (is_local_error(error) and isinstance(error, FileNotFoundError)):
                    kept.append((copy, error))
        # These are ordinary copies after all, which a later run may update. If this fails, it needs --overwrite.
        run.node.execute(
            [
                Update(run.target(entry), stored.etag, mark=origin_mark(run.origin(entry), stored.sha256))
                for (entry, stored), _ in kept
                if entry.path not in self._found
            ]
        )
        for copy, failure in kept:
            failure.add_note("the source file was not removed")
            run.report(failure, copy.entry.path)
