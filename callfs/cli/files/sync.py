"""Copies one tree to another, for ``callfs get``, ``put``, ``sync`` and ``cp``."""

import threading
from collections import Counter
from collections.abc import Callable, Sequence, Set
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from operator import attrgetter
from typing import NoReturn

from callfs.cli.files.copiers import Copier
from callfs.cli.files.excludes import Excludes, is_sync_state
from callfs.cli.files.failures import (
    EXPECTED_ERRORS,
    ChangedSinceListing,
    NameCollision,
    Skipped,
    UsageFailure,
    format_error,
    is_fatal,
)
from callfs.cli.files.local_tree import RENAME_NAME, LocalTree
from callfs.cli.files.pairing import Pair, pair_entries
from callfs.cli.files.private_copies import PrivateCopies
from callfs.cli.files.selection import MAX_PATHS, Selection
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item, Kind, Tree, lineage, parent, path_bytes, walk
from callfs.client import ApiError, FileNotFound
from callfs.client.bodies import Progress
from callfs.client.errors import is_local_error
from callfs.client.local_files import PARTIAL_NAME
from callfs.client.parallel import ReadAhead, run_all
from callfs.client.readers import ANYONE, CLOSED, DIRECTORY, KEEP, LOCAL, PRIVATE
from callfs.paths import fold

Report = Callable[[str, Item], object]
"""A callback for each change: ``copy``, ``delete``, ``rename``, ``update`` or ``chmod``, and the item."""
PUBLISHED_NOTE = "{readers} can read the new entries in {directory}, although they come from a private directory"
WITHHELD_NOTE = "{directory} stays readable by {readers}, but its new entries are private"
_SYNC_STATE_NOTE = "{action} {path} because it belongs to a two-way sync"
_ATTRIBUTES = attrgetter("mtime", "content_type", "tags", "metadata", "headers")


@dataclass(frozen=True, kw_only=True)
class SyncOptions:
    """
    The options of a run.

    :param delete: whether to delete target entries that are not in the source or that have a conflicting type.
    :param allow_empty: whether to delete even if the source contains no files.
    :param checksum: whether to compare the checksums even of files with the same size and modification time.
    :param dry_run: whether to only report what would be done.
    :param report_root: whether the copy of the source's root is reported like that of any other entry.
    :param skip_unchanged: whether to leave identical files alone instead of copying them.
    :param resumes: whether a file that already has the source's content counts as copied.
    :param keep_private: whether the copy of a private entry is made private.
    :param keep_readers: whether an existing file inside a private directory of the target keeps its mode. An
        existing directory there always does. If false, an existing directory that is shared does not count as
        protection for private content, even if it is private itself.
    :param may_be_download: whether the source may be a download of the target, which is private whoever can read
        the original. The new entries of such an existing directory then get its readers.
    :param share: whether the user expects the readers of the target to be able to read every copy.
    :param is_privacy_requested: whether the user has asked for private copies, so that they need no notice.
    :param mirror: whether the target stands in for the source. The counterpart of a private entry is then always
        made private, even in a share, and even if the source can no longer be read.
    :param selection: the entries to compare, or ``None`` for all. The checksums of those that it names count.
    :param excludes: the user's patterns for the entries that are neither copied nor deleted.
    :param skip_sync_state: whether the same applies to every ``.callfs-sync`` below the roots.
    :param conflict_hint: the advice for a path that is a file in one tree and a directory in the other.
    """

    delete: bool = False
    allow_empty: bool = False
    checksum: bool = False
    dry_run: bool = False
    report_root: bool = False
    skip_unchanged: bool = True
    resumes: bool = False
    keep_private: bool = True
    keep_readers: bool = False
    may_be_download: bool = False
    share: bool = False
    is_privacy_requested: bool = False
    mirror: bool = False
    selection: Selection | None = None
    excludes: Excludes = field(default_factory=Excludes)
    skip_sync_state: bool = True
    conflict_hint: str = "remove or rename it first"

    @cached_property
    def ignored(self) -> Excludes:
        """All entries that are neither copied nor deleted."""
        return Excludes(self.excludes.patterns, sync_state=self.skip_sync_state)


@dataclass
class SyncTotals:
    """The totals of what a sync has done, or would do in a dry run."""

    counts: Counter[str] = field(default_factory=Counter)
    bytes_copied: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, action: str, size: int = 0) -> None:
        """Count one action."""
        with self.lock:
            self.counts[action] += 1
            self.bytes_copied += size


class Synchronizer:
    """
    One run that makes a target tree match a source tree.

    Files with the same size and modification time are assumed to be identical. If only the time differs, their
    checksums are compared, and the time is corrected if they match. Between servers, checksums and attributes are
    always compared. A target file whose content is lost is copied again.
    Modes are only ever made more restrictive.

    Entries are deleted last, one by one, and only as they were listed. An error prevents all deletions, because the
    entry that was not copied may be the new location of one that would be deleted. A skipped entry does not. Only
    an entry with a conflicting type is deleted before its replacement is copied.

    Several directories are visited at once, each after its parent. Their changes are reported in path order.

    :param report: called for each change, or ``None`` for no reports.
    """

    def __init__(
        self, copier: Copier, pool: TransferPool, options: SyncOptions, report: Report | None = None
    ) -> None:
        self._copier = copier
        self._source, self._target = copier.source, copier.target
        self._pool = pool
        self._options = options
        self._on_change = report
        self._removals: dict[str, Item] = {}
        """The entries that exist only in the target, by path. A directory precedes its contents."""
        self._replaced: dict[str, Item] = {}
        """The target entries of the type conflicts with their contents, in the same form."""
        self._old_paths: dict[str, str] = {}
        """The path that each renamed target entry had before this run, by its new path."""
        self._type_conflicts: list[Pair] = []
        self._has_files = False
        self._is_incomplete = False
        """Whether an existing target directory could not be compared, so that it may have entries to delete."""
        self._private_copies = PrivateCopies(self._target.server, pool.note)
        self._merged: set[str] = set()
        """The existing target directories whose readers get the new entries of a private source directory."""
        self._has_noted_merge = False
        self._protected: set[str] = set()
        """The existing target directories that keep other users from the entries of a private source directory."""
        self.is_exposed: dict[str, bool] = {}
        """For each target directory on the way to a selected path, whether each entry must be private itself."""
        self.error_paths: dict[Exception, str] = {}
        """With a selection, the entries that the errors of the comparison and of the transfers concern."""
        self.totals = SyncTotals()
        self._held: dict[str, list[Callable[[], object]]] = {}
        """The steps that the visit of each source path has left for its turn in the walk."""
        self._visiting = threading.local()
        """Its ``steps`` are the list in :attr:`_held` of the visit that the current thread makes, if any."""

    def run(
        self, source: Item, destination: str = "", *, inherited: str | None = None, merge: bool = False
    ) -> None:
        """
        Compare the trees and start the transfers. An error on an entry is reported, and the run continues.

        :param source: the root of the source tree.
        :param destination: the path of the root's counterpart in the target tree.
        :param inherited: the intent that the user or a private ancestor of the source gives the copy, if any.
        :param merge: whether only the contents of the source are copied, so that the target keeps its mode.
        """
        self.prepare(source, destination, inherited=inherited, merge=merge)()

    def prepare(
        self,
        source: Item,
        destination: str = "",
        *,
        inherited: str | None = None,
        merge: bool = False,
        is_new: bool = False,
    ) -> Callable[[], None]:
        """
        Make the requests of :meth:`run` for the root, in any thread. Return a function that does the rest.

        :param is_new: whether the caller has just found that the root's counterpart does not exist.
        """
        if not source.is_directory:
            existing = None
            if source.private and self._options.keep_readers and self._target.is_in_private(destination):
                with suppress(FileNotFound):
                    existing = self._target.stat(destination)
            pair = Pair(source, existing, destination, inherited=inherited)
            return partial(self._proceed, partial(self._copy, pair, is_new=False))
        try:
            target = None if is_new else self._target.stat(destination)
        except FileNotFound, FileNotFoundError:
            target = None
        pair = Pair(source, target, destination, inherited=inherited)
        return partial(self._proceed, self._start_walk(pair, keeps_mode=merge))

    def _proceed(self, rest: Callable[[], None]) -> None:
        # Only now, so that the last notices of several sources are in their order.
        self._pool.call_at_end(self._private_copies.finish)
        self._pool.call_at_end(self._target.flush)
        rest()

    def deletions(self) -> list[str]:
        """Return the paths that :meth:`delete` would delete or replace, without their descendants."""
        planned = self._removals.keys() | self._replaced.keys()
        return sorted(path for path in planned if parent(path) not in planned)

    def spare(self, paths: Set[str]) -> None:
        """Cancel some of the :meth:`deletions`."""
        for planned in (self._removals, self._replaced) if paths else ():
            for path in [path for path in planned if not paths.isdisjoint(lineage(path))]:
                del planned[path]
        self._type_conflicts = [pair for pair in self._type_conflicts if pair.destination not in paths]

    def delete(self, source_has_files: bool | None = None) -> None:
        """
        Wait for the transfers, replace conflicting entries, and delete those that exist only in the target.

        :param source_has_files: whether the source contains a file, if the run has not seen all of it.
        :raises UsageFailure: it is not safe to delete the remaining entries.
        """
        self._pool.drain()
        if not (self._removals or self._replaced or (self._options.delete and self._is_incomplete)):
            return
        if self._pool.has_errors:
            raise UsageFailure("nothing was deleted because of earlier errors; fix them or use --exclude")
        if not (self._options.allow_empty or (self._has_files if source_has_files is None else source_has_files)):
            # A source without files is more likely an unmounted disk than a request to delete everything.
            raise UsageFailure(
                "nothing was deleted because the source is empty or has only directories; check that it is "
                "mounted, or use --allow-empty"
            )
        self._target.flush()  # a deleted entry may be the old location of a new copy
        remaining = self._remove_all(self._replaced)
        for pair in self._type_conflicts:
            if pair.destination not in remaining:
                self._start_walk(replace(pair, target=None))()
        self._pool.drain()
        if self._removals and self._pool.has_errors:
            raise UsageFailure("nothing else was deleted because an entry could not be replaced; fix the errors")
        self._remove_all(self._removals)

    # Copying

    def _start_walk(self, top: Pair, keeps_mode: bool = False) -> Callable[[], None]:
        """Visit an entry. Return a function that reports the result and visits the descendants."""
        outcome: Future[Sequence[Pair]] = Future()
        try:
            outcome.set_result(self._visit_out_of_turn(top, keeps_mode))
        except Exception as error:
            outcome.set_exception(error)
        return partial(
            self._walk, top, lambda pair: outcome.result() if pair is top else self._visit_out_of_turn(pair)
        )

    def _walk(self, top: Pair, visit: Callable[[Pair], Sequence[Pair]]) -> None:
        def on_error(error: Exception, pair: Pair) -> None:
            if pair.target is not None and pair.target.is_directory and not isinstance(error, Skipped):
                self._is_incomplete = True
            self._pool.report_error(self._about(pair.path, error), self._source.locate(pair.path))
            if self._options.mirror and self._intent(pair) == PRIVATE and not isinstance(error, Skipped):
                self._hide(pair)

        def children(pair: Pair) -> Sequence[Pair]:
            try:
                return ahead.children(pair)
            finally:
                for step in self._held.pop(pair.path, ()):
                    step()

        with ReadAhead(visit, _independent_directories, path_bytes, self._pool.jobs) as ahead:
            for _ in walk(top, children, on_error):
                if self._pool.is_aborted:
                    return

    def _visit_out_of_turn(self, pair: Pair, keeps_mode: bool = False) -> Sequence[Pair]:
        """Like :meth:`_visit`, but hold back the steps of a directory whose order matters."""
        if not pair.source.is_directory:
            return self._visit(pair)
        if self._pool.is_aborted:
            return []
        self._visiting.steps = self._held[pair.path] = []
        try:
            return self._visit(pair, keeps_mode)
        finally:
            del self._visiting.steps

    def _in_turn(self, step: Callable[[], object]) -> None:
        """Take a step now, or when the walk reaches the directory that this thread is visiting."""
        if hasattr(self._visiting, "steps"):
            self._visiting.steps.append(step)
        else:
            step()

    def _hide(self, pair: Pair) -> None:
        """Make the counterpart of a private entry private, although the entry could not be read."""
        target = pair.target
        if target is not None and target.is_copyable and target.restrictable and self._restrict(target):
            self._report_chmod(target)

    def _visit(self, pair: Pair, keeps_mode: bool = False) -> Sequence[Pair]:
        """Synchronize one entry, and return its children."""
        source, target = pair.source, pair.target
        if source.kind is Kind.FILE:
            self._has_files = True
        if pair.collides:
            raise NameCollision
        if source.kind is Kind.UNKNOWN:
            _raise_lookup_error(self._source, source)
        if not source.is_copyable:
            raise Skipped(f"skipped because it is {source.kind.value}")
        if target is not None and self._is_excluded(target):
            raise FileExistsError(
                f"not copied because {self._target.locate(target.path)} matches --exclude; rename one of them or "
                "exclude both"
            )
        if target is not None and target.kind is Kind.UNKNOWN:
            _skip_unknown(self._target, target)
        if target is not None and not target.is_copyable:
            raise Skipped(
                f"skipped because {self._target.locate(target.path)} is {target.kind.value}; remove it first"
            )
        if target is not None and target.path != pair.destination:
            pair = self._rename(pair, target)
        if target is None and self._options.dry_run:
            self._check_name(pair.destination)
        if pair.target is not None and pair.target.kind is source.kind is Kind.FILE:
            pair = replace(pair, target=self._exclude_own_readers(pair, pair.target))
        if pair.target is not None and pair.target.kind is not source.kind:
            self._plan_replacement(pair, pair.target)
        elif source.is_directory:
            return self._visit_directory(pair, keeps_mode)
        elif pair.target is not None and pair.target.is_lost:
            self._copy(pair, is_new=False)
        elif self._options.resumes and self._is_copied(pair):
            self._keep(pair)
        elif pair.target is None or pair.target.size != source.size or not self._options.skip_unchanged:
            self._copy(pair, is_new=target is None)
        elif self._may_differ(source, pair.target) or (not pair.target.private and self._is_private(pair)):
            self._submit(source, partial(self._reconcile, pair, pair.target))
        else:
            self._keep(pair)
        return []

    def _exclude_own_readers(self, pair: Pair, target: Item) -> Item:
        """Close an existing file that its mode or its directory only seems to protect. Return it as it is then."""
        if not self._target.has_own_readers(target):
            return target
        if not (self._is_private(pair) or parent(pair.destination) in self._protected):
            return target
        if not self._restrict(target):
            return target
        self._report_chmod(target)
        return replace(target, private=True, restrictable=False)

    def _visit_directory(self, pair: Pair, keeps_mode: bool) -> Sequence[Pair]:
        # List the source first, so that an unreadable directory does not get an empty copy.
        sources, selected = self._list_selected(pair)
        intent, is_shared = self._intent(pair), self._is_shared(pair)
        is_wanted = intent is not None
        if is_shared and self._options.may_be_download:
            intent = None
        private = intent == PRIVATE
        if pair.target is None:
            self._report("copy", pair.source)
            if not self._options.dry_run:
                private = self._create_directory(pair.destination, intent)
            if is_wanted and not private:
                self._note_shared(pair.destination)
        directory = pair.target or Item(pair.destination, Kind.DIRECTORY)
        is_restricted = private and not (keeps_mode or is_shared) and self._restrict(directory)
        if is_restricted and directory.restrictable:
            self._report_chmod(directory)
        if is_restricted and not directory.private:
            self._note_private(pair.destination)
        elif self._options.share and directory.private and not self._target.has_grants(pair.destination):
            self._warn_if_unshared(pair.destination)  # a directory with grants is a share, and must stay private
        admitted = self._check_protection(pair, is_restricted)
        is_exposed = (private and not is_restricted) or bool(admitted)
        if selected is not None:
            targets, self.is_exposed[pair.destination] = selected, is_exposed
        else:
            targets = [] if pair.target is None else self._target.children(pair.target)
        pairs, extraneous = pair_entries(sources, targets, self._target, pair.destination)
        self._note_sync_state("skipped", self._source, sources)
        if self._options.delete and extraneous:
            self._note_sync_state("kept", self._target, extraneous)
            self._in_turn(partial(self._plan_removals, extraneous))
        inherited = None
        if is_exposed:
            inherited = intent or PRIVATE
        elif intent == LOCAL and pair.target is not None and self._is_open(pair.target):
            inherited = intent  # the directory keeps its readers, so the server decides for each new entry
        children = [
            replace(child, inherited=inherited) if inherited else child
            for child in pairs
            # An excluded name that resolves to an unidentified entry must still prevent the deletion of that entry.
            if child.source not in self._options.ignored or (child.collides and extraneous)
        ]
        new = [child for child in children if child.target is None]
        is_merged = self._options.may_be_download and pair.target is not None and inherited is None
        if is_exposed and (is_shared or admitted) and new:
            self._in_turn(partial(self._note_merge, new[0], WITHHELD_NOTE, admitted))
        elif is_merged and (is_wanted or parent(pair.destination) in self._merged):
            self._merged.add(pair.destination)
            if readable := next((child for child in new if not child.source.private), None):
                if isinstance(self._source, LocalTree) and ANYONE in self._target.other_readers(
                    readable.destination
                ):
                    return [
                        replace(child, inherited=LOCAL) if child.target is None else child for child in children
                    ]
                self._in_turn(partial(self._note_merge, readable, PUBLISHED_NOTE))
        return children

    def _create_directory(self, path: str, intent: str | None) -> bool:
        """Create a directory in the target, and return whether it is private."""
        if intent == LOCAL:
            return self._target.mkdir_from_closed(path)
        self._target.mkdir(path, intent == PRIVATE)
        return intent == PRIVATE

    def _is_open(self, directory: Item) -> bool:
        """Return whether an existing target directory may have readers who cannot read its closed source."""
        if not directory.private:
            return True
        return not self._options.may_be_download and bool(self._target.admitted_readers(directory.path, True))

    def _note_sync_state(self, action: str, tree: Tree, items: Sequence[Item]) -> None:
        """Name the entries that are left alone although the user has not excluded them."""
        for item in items:
            if self._options.skip_sync_state and is_sync_state(item.name) and item not in self._options.excludes:
                note = _SYNC_STATE_NOTE.format(action=action, path=tree.locate(item.path))
                self._in_turn(partial(self._pool.note, note))

    def _check_protection(self, pair: Pair, is_restricted: bool) -> Sequence[str]:
        """Return the readers of an existing directory although it, or one above it, is private like its source."""
        is_below = parent(pair.destination) in self._protected
        if pair.target is None or self._options.keep_readers or not (is_restricted or is_below):
            return ()
        if not (admitted := self._target.admitted_readers(pair.destination, with_owner=is_restricted)):
            self._protected.add(pair.destination)
        return admitted

    def _note_merge(self, new: Pair, template: str, known: Sequence[str] = ()) -> None:
        """Name the first existing directory with other readers that gets entries from a private one."""
        if not self._has_noted_merge and (readers := known or self._target.excluded_readers(new.destination)):
            self._has_noted_merge, directory = True, self._target.locate(parent(new.destination))
            self._pool.note(template.format(directory=directory, readers=", ".join(readers)))

    def _list_selected(self, pair: Pair) -> tuple[list[Item], Sequence[Item] | None]:
        """Return the selected entries of a source directory, and their counterparts unless all are selected."""
        selection = self._options.selection
        if selection is None or (names := selection.names_in(pair.path)) is None:
            return self._list_source(pair.source), None

        def existing(items: Sequence[Item], known: Set[str]) -> list[Item]:
            # Another spelling of a name may be invalid, for example too long.
            return [item for item in items if item.kind is not Kind.UNKNOWN or item.name in known]

        exact = selection.exact_names_in(pair.path)
        targets = [] if pair.target is None else existing(self._target.lookup(pair.destination, names), exact)
        # An entry with a similar name may be the counterpart of another source entry, and must stay with it.
        found = {item.name for item in targets}
        return existing(self._list_source(pair.source, names | found), exact | found), targets

    def _list_source(self, directory: Item, names: Set[str] | None = None) -> list[Item]:
        """Return the entries of a source directory, without the temporary files of unfinished transfers."""
        items = self._source.children(directory) if names is None else self._source.lookup(directory.path, names)
        return [item for item in items if item.is_directory or not PARTIAL_NAME.fullmatch(item.name)]

    def _rename(self, pair: Pair, target: Item) -> Pair:
        self._report("rename", pair.source)
        if self._options.dry_run:
            return replace(pair, destination=target.path)
        self._target.rename(target, pair.destination)
        self._old_paths[pair.destination] = self._old_path(target.path)
        return replace(pair, target=self._target.stat(pair.destination))

    def _old_path(self, path: str) -> str:
        """Return the path that a target entry had before this run."""
        ancestor = path
        while ancestor and ancestor not in self._old_paths:
            ancestor = parent(ancestor)
        return self._old_paths.get(ancestor, "") + path[len(ancestor) :]

    def _is_excluded(self, target: Item) -> bool:
        """Return whether a target entry matches a pattern under the path that a dry run would see."""
        if self._old_paths:
            target = replace(target, path=self._old_path(target.path))
        return target in self._options.ignored

    def _check_name(self, path: str) -> None:
        """Raise the error that creating an entry with a suspicious name would raise."""
        self._target.check_name(path)
        if "\\" in path or not path.isprintable():
            try:
                self._target.stat(path)
            except OSError as error:
                if not (isinstance(error, FileNotFound) or is_local_error(error)):
                    raise

    def _copy(self, pair: Pair, *, is_new: bool) -> None:
        self._report("copy", pair.source)
        self._submit(pair.source, partial(self._transfer, pair, is_new))

    def _submit(self, source: Item, job: Callable[[Progress], object]) -> None:
        self._pool.submit(self._source.locate(source.path), source.size, partial(self._run_job, source.path, job))

    def _run_job(self, path: str, job: Callable[[Progress], object], progress: Progress) -> None:
        try:
            job(progress)
        except Exception as error:
            self._about(path, error)
            raise

    def _about(self, path: str, error: Exception) -> Exception:
        """Record which entry an error concerns, and return the error."""
        if self._options.selection is not None and len(self.error_paths) < MAX_PATHS:
            self.error_paths[error] = path
        return error

    def _transfer(self, pair: Pair, is_new: bool, progress: Progress) -> None:
        private, intent, result = self._is_private(pair), self._intent(pair), None
        if not self._options.keep_private or self._keeps_readers(pair):
            intent = KEEP
        if not self._options.dry_run:
            result = self._copier.copy(pair.source, pair.destination, progress, intent=intent, is_new=is_new)
            private = result in (PRIVATE, CLOSED)
        self.totals.add("copied", pair.source.size)
        # Check the result, because a local file system may have no modes.
        is_private = private and (self._options.dry_run or self._restrict(self._target.stat(pair.destination)))
        if is_private and pair.target is not None and pair.target.restrictable:
            self._report_chmod(pair.target)
        if is_private:
            self._note_private(pair.destination, self._is_shared(pair))
        elif (result == DIRECTORY and intent is not None) or (self._options.share and pair.source.private):
            self._note_shared(pair.destination)
        elif result is None and self._has_stayed_private(pair):
            self._warn_if_unshared(pair.destination)

    def _has_stayed_private(self, pair: Pair) -> bool:
        """Return whether a copy has overwritten a private file, whose mode it keeps."""
        if pair.target is not None:
            return pair.target.private
        # The target of a single file has not been listed. Its lookup costs a request.
        if not pair.path and (self._options.share or self._target.is_in_private(pair.destination)):
            with suppress(ApiError):  # the copy has succeeded, even if the key cannot read it
                return self._target.stat(pair.destination).private
        return False

    def _keep(self, pair: Pair) -> None:
        self.totals.add("same")
        if not self._options.dry_run:
            self._target.note_unchanged(pair.destination)

    def _is_copied(self, pair: Pair) -> bool:
        return pair.target is not None and self._has_same_content(pair.source, pair.target)

    def _has_same_content(self, source: Item, target: Item) -> bool:
        return _are_equal_digests(self._source.sha256(source), self._target.sha256(target))

    def _may_differ(self, source: Item, target: Item) -> bool:
        """Return whether two files of the same size need a closer look."""
        if self._options.checksum:
            return True
        if (
            source.entry is not None
            and target.entry is not None
            and not _are_equal_digests(source.entry.sha256, target.entry.sha256)
        ):
            return True
        return _attributes_differ(source, target) or source.path in (self._options.selection or ())

    def _reconcile(self, pair: Pair, target: Item, progress: Progress) -> None:
        """Synchronize a file whose counterpart has the same size but may have other content, attributes or mode."""
        source = pair.source
        if self._may_differ(source, target):
            if not self._has_same_content(source, target):
                self._report("copy", source)
                self._transfer(pair, False, progress)
                return
            if _attributes_differ(source, target) and source.entry is not None and target.entry is not None:
                self.totals.add("updated")
                self._report("update", source)
            if _attributes_differ(source, target) and not self._options.dry_run:
                self._target.set_attributes(target, source)
        if self._is_private(pair) and not target.private and self._restrict(target):
            self._report_chmod(target)
        progress(source.size)
        self._keep(pair)

    def _intent(self, pair: Pair) -> str | None:
        """Return the intent of a copy whose source other users cannot read, and otherwise ``None``."""
        if not self._options.keep_private:
            return None
        if pair.inherited == PRIVATE or not pair.source.private:
            return pair.inherited
        return LOCAL if isinstance(self._source, LocalTree) else PRIVATE

    def _is_private(self, pair: Pair) -> bool:
        """Return whether a copy must be private. With the intent ``local``, only the server can tell."""
        return not self._keeps_readers(pair) and self._intent(pair) == PRIVATE

    def _is_shared(self, pair: Pair) -> bool:
        """Return whether the target exists, and has the readers of a home or share."""
        if self._options.mirror or pair.target is None:
            return False
        return not pair.target.private and self._target.is_in_private(pair.destination)

    def _keeps_readers(self, pair: Pair) -> bool:
        if self._options.share and pair.source.private:
            return False
        return self._options.keep_readers and self._is_shared(pair)

    def _note_private(self, path: str, was_shared: bool = False) -> None:
        """Report a copy that this run has made private, unless nobody else can read its directory."""
        if self._options.is_privacy_requested:
            return
        if self._options.mirror:
            self._warn_if_unshared(path)
        elif not self._options.dry_run and (readers := self._target.other_readers(path)):
            self._in_turn(
                partial(self._private_copies.add, self._target.locate(path), ", ".join(readers), was_shared)
            )

    def _note_shared(self, path: str) -> None:
        """Report a copy that others can read, although its source is private or in a private directory."""
        if not self._options.dry_run and (readers := self._target.other_readers(path)):
            self._in_turn(partial(self._private_copies.add_shared, self._target.locate(path), ", ".join(readers)))

    def _warn_if_unshared(self, path: str) -> None:
        """Report a private copy if it keeps out users who have a grant on its directory."""
        if not self._options.dry_run and (readers := self._target.excluded_readers(path)):
            self._in_turn(partial(self._private_copies.add, self._target.locate(path), ", ".join(readers)))

    def _restrict(self, item: Item) -> bool:
        """Make a target entry private. Return whether it is private now."""
        try:
            return self._options.dry_run or self._target.restrict(item)
        except (ApiError, OSError) as error:
            if is_fatal(error):
                raise
            self._pool.report_skipped(
                self._about(item.path, error), f"cannot make {self._target.locate(item.path)} private"
            )
            return False

    def _report_chmod(self, item: Item) -> None:
        """Report that an existing target entry has been made private, unless its file system has no modes."""
        if not self._options.dry_run and self._target.stat(item.path).restrictable:
            return
        self.totals.add("restricted")
        self._report("chmod", replace(item, path=item.path or "."))
        if not item.path and self._on_change is None and not self._options.is_privacy_requested:
            self._pool.note(f"made {self._target.locate('')} private because its source is private")

    def _report(self, action: str, item: Item) -> None:
        if (item.path or self._options.report_root) and (report := self._on_change):
            self._in_turn(partial(self._pool.meter.print_above, partial(report, action, item)))

    # Deleting

    def _plan_removals(self, extraneous: Sequence[Item]) -> None:
        """Plan the deletion of the entries of a directory that exist only in the target."""
        items = [item for item in extraneous if self._may_delete(item)]
        # A file needs no request unless it is private.
        jobs = self._pool.jobs if any(item.is_directory or item.private for item in items) else 1
        for removable in run_all(self._list_removable, items, jobs=jobs):
            self._removals |= removable

    def _plan_replacement(self, pair: Pair, target: Item) -> None:
        """Handle a path that is a file in one tree and a directory in the other."""
        problem = f"{self._target.locate(target.path)} is {target.kind.value}"
        if not target.path:
            raise FileExistsError(f"{problem}; choose another target")
        if not self._options.delete:
            raise FileExistsError(f"{problem}; {self._options.conflict_hint}")
        removable = self._list_removable(target) if self._may_delete(target) else {}
        if target.path not in removable:
            raise FileExistsError(f"{problem} that --delete must keep, completely or in part; remove it first")

        def children(item: Item) -> list[Item]:
            return [child for child in self._list_source(item) if child not in self._options.ignored]

        # Read the replacement now, so that its errors and its files count before anything is deleted.
        for item in walk(
            pair.source,
            children,
            lambda error, item: self._pool.report_error(
                self._about(item.path, error), self._source.locate(item.path)
            ),
        ):
            if item.kind is Kind.FILE:
                self._has_files = True
        self._replaced |= removable
        self._type_conflicts.append(pair)

    def _may_delete(self, item: Item) -> bool:
        """Return whether a target entry is neither excluded nor of a type that a later run could not restore."""
        if item.kind in (Kind.DIRECTORY_SYMLINK, Kind.BROKEN_SYMLINK, Kind.SPECIAL) or self._is_excluded(item):
            return False
        # An earlier run may have changed the case of the path that the pattern was written for.
        return not (self._options.excludes.covers_in_any_case(item) and self._target.may_ignore_case(item))

    def _list_removable(self, top: Item) -> dict[str, Item]:
        """Return the entries of a target subtree, except protected and unreadable ones and their ancestors."""
        kept: set[str] = set()

        def children(item: Item) -> list[Item]:
            if item.kind is Kind.UNKNOWN:
                _raise_lookup_error(self._target, item)
            if RENAME_NAME.fullmatch(item.name):
                raise Skipped("it was left by an interrupted rename; restore its name or delete it yourself")
            if item.private and item.entry is not None and not item.is_directory:
                self._target.stat(item.path)  # keep a file that the user could not have downloaded
            found = self._target.children(item)
            included = [child for child in found if self._may_delete(child)]
            if len(included) < len(found):
                self._note_sync_state("kept", self._target, found)
                _add_with_ancestors(kept, item.path)
            return included

        def on_error(error: Exception, item: Item) -> None:
            _add_with_ancestors(kept, item.path)
            self._pool.report_skipped(
                self._about(item.path, error), f"cannot delete {self._target.locate(item.path)}"
            )

        items = list(walk(top, children, on_error))
        return {item.path: item for item in items if item.path not in kept}

    def _remove_all(self, items: dict[str, Item]) -> set[str]:
        """Delete target entries. Return the paths of those that still exist."""
        removed: set[str] = set()

        def remove(item: Item, _progress: Progress) -> None:
            try:
                if not self._options.dry_run:
                    self._target.remove(item)
            except FileNotFound, FileNotFoundError:
                pass
            removed.add(item.path)

        # A directory that is deleted with its contents is reported and counted as one entry.
        tops = [item for item in items.values() if parent(item.path) not in items]
        for item in tops:
            self._report("delete", item)
        for item in items.values():
            if not item.is_directory:
                self._pool.submit(self._target.locate(item.path), 0, partial(remove, item))
        self._pool.drain()
        remaining: set[str] = set()
        for item in items.values():
            if not item.is_directory and item.path not in removed:
                _add_with_ancestors(remaining, item.path)

        def remove_directory(item: Item) -> None:
            if item.path not in remaining:
                self._pool.run(self._target.locate(item.path), partial(remove, item))
            if item.path not in removed:
                remaining.update(lineage(item.path))

        directories = [item for item in reversed(items.values()) if item.is_directory]
        list(run_all(remove_directory, directories, paths=lambda item: [item.path], jobs=self._pool.jobs))
        self.totals.counts["deleted"] += sum(item.path in removed for item in tops)
        return remaining


def _independent_directories(siblings: Sequence[Pair]) -> list[Pair]:
    """Return the directories whose visits cannot interfere with those of their siblings."""
    directories = [
        pair
        for pair in siblings
        if pair.source.is_directory
        and (pair.target is None or (pair.target.is_directory and pair.target.path == pair.destination))
    ]
    # The target may treat similar names as one. The first of them must then win.
    names = Counter(fold(pair.source.name) for pair in siblings) if directories else Counter()
    return [pair for pair in directories if names[fold(pair.source.name)] == 1]


def _are_equal_digests(first: bytes | None, second: bytes | None) -> bool:
    """Return whether two digests prove equal content. A multipart upload has none at first."""
    return first is not None and first == second


def _attributes_differ(source: Item, target: Item) -> bool:
    """Return whether two files differ in the attributes that both of their trees store."""
    if source.entry is None or target.entry is None:
        return source.mtime != target.mtime
    return _ATTRIBUTES(source.entry) != _ATTRIBUTES(target.entry)


def _skip_unknown(tree: Tree, item: Item) -> NoReturn:
    """Skip an entry whose target cannot be examined, and give the reason. That target may be intact."""
    try:
        _raise_lookup_error(tree, item)
    except EXPECTED_ERRORS as error:
        if is_fatal(error):
            raise
        raise Skipped(f"skipped because its target cannot be examined: {format_error(error)}") from error


def _raise_lookup_error(tree: Tree, item: Item) -> NoReturn:
    """Repeat the lookup of an entry that could not be examined, to raise its error."""
    try:
        tree.stat(item.path)
    except FileNotFoundError as error:
        if is_local_error(error):
            error.add_note("its directory lists it, so check the character set of the mount")
        raise
    raise ChangedSinceListing


def _add_with_ancestors(paths: set[str], path: str) -> None:
    while path and path not in paths:
        paths.add(path)
        path = parent(path)
