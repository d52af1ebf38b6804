"""The state that all threads of an import share: its parameters, its totals and its errors."""

import hashlib
import os
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import click

from callfs import paths
from callfs.cli.files.common import printable
from callfs.cli.files.failures import Failures, Skipped, is_fatal
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.importing.attributes import Changes, plan_changes
from callfs.cli.importing.node import Node
from callfs.cli.importing.plan import ImportOptions
from callfs.cli.importing.source import Source, SourceEntry
from callfs.errors import BadRequest
from callfs.fs.imports.operations import Existing
from callfs.metadata.accounts import check_name


class Stopped(Exception):
    """Another thread has met an error that ends the import."""


@dataclass
class ImportRun:
    """
    One import.

    :param destination: the canonical path of the copy of the source's root.
    :param default_owner: the owner of entries for which neither the options nor the source name one.
    :param users: the users of the node.
    :param ignores_modes: whether the source is local, and the destination is in a home or a share.
    :param shared_entries: the written entries whose private local mode was ignored, by path in the source.
    :param made_private: the directories that this import makes private, by path in the source.
    :param merged: the existing directories that got readable entries from a private directory.
    :param withheld: the existing directories that got private copies of readable entries, each with one of them.
    :param private_entries: the new entries whose own mode is private, by path in the source, except for those
        below ``made_private``.
    :param totals: the ``copied``, ``replaced``, ``updated``, ``unchanged`` and ``removed`` files, ``bytes`` and
        ``errors``. ``updated`` includes directory markers. ``differing`` counts the copies that keep other
        attributes than the source's for an unknown reason.
    :param first_differing: the lowest path among those copies.
    :param failed_directories: the directories that could not be created, by path in the source.
    :param reported: the paths in the source that errors were reported for.
    :param owners: the owners of the new entries.
    :param replaced_owners: the owners in the source that cannot become users of the node.
    """

    source: Source
    node: Node
    destination: str
    default_owner: str
    options: ImportOptions
    failures: Failures
    meter: ProgressMeter
    users: set[str]
    ignores_modes: bool
    shared_entries: dict[str, SourceEntry] = field(default_factory=dict)
    made_private: set[str] = field(default_factory=set)
    merged: set[str] = field(default_factory=set)
    withheld: dict[str, SourceEntry] = field(default_factory=dict)
    private_entries: dict[str, SourceEntry] = field(default_factory=dict)
    totals: Counter[str] = field(default_factory=Counter)
    first_differing: str = ""
    failed_directories: set[str] = field(default_factory=set)
    reported: set[str] = field(default_factory=set)
    owners: set[str] = field(default_factory=set)
    replaced_owners: set[str] = field(default_factory=set)
    stopped: threading.Event = field(default_factory=threading.Event)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def target(self, entry: SourceEntry) -> str:
        """Return the path of an entry's copy."""
        return paths.join(self.destination, entry.path) if entry.path else self.destination

    def owner(self, entry: SourceEntry) -> str:
        """Return the owner of an entry's copy."""
        owner = self.options.owner or entry.owner or self.default_owner
        if self.source.has_foreign_owners and owner != self.default_owner and owner not in self.users:
            try:
                check_name("user", owner)
            except BadRequest:
                self.replaced_owners.add(owner)
                return self.default_owner
        return owner

    def origin(self, entry: SourceEntry) -> bytes:
        """Return the hash that identifies a file of the source in later runs."""
        return hashlib.sha256(os.fsencode(self.source.identify(entry.path))).digest()

    def count(self, **amounts: int) -> None:
        """Add to the totals."""
        with self._lock:
            self.totals.update(amounts)

    def plan_attributes(self, entry: SourceEntry, existing: Existing) -> Changes:
        """Return the result of :func:`plan_changes` for an entry, and count the differences that it keeps."""
        path = self.target(entry)
        changes = plan_changes(
            path, entry, existing, existing.is_copy_of(self.origin(entry)), self.options.overwrite
        )
        if changes.keeps_differences:
            with self._lock:
                self.totals.update(differing=1)
                self.first_differing = min(self.first_differing or path, path)
        return changes

    def count_update(self, path: str) -> None:
        """Count and print a change to the attributes of an existing entry."""
        self.count(updated=1)
        self.announce(f"{'would update' if self.options.dry_run else 'updated'} the attributes of", path)

    def announce(self, action: str, path: str) -> None:
        """Print an action of a dry run, or a change to an entry that existed before."""
        self.meter.print_above(lambda: click.echo(f"{action} {printable(path)}"))

    def report(self, error: Exception, path: str) -> None:
        """Report an error for a path of the source. Raise it instead if it would affect every other entry too."""
        if is_fatal(error):
            raise error
        self.count(errors=1)
        self.reported.add(path)
        self.meter.print_above(lambda: self.failures.add(error, self.source.locate(path)))

    def report_omitted(self, entry: SourceEntry) -> None:
        """Report the attributes of an entry that its copy lacks."""
        if entry.attributes is not None and (omitted := entry.attributes.omitted) is not None:
            self.report(Skipped(f"would be {omitted}") if self.options.dry_run else omitted, entry.path)

    def stoppable(self, function: Callable[[], object]) -> None:
        """Call a function unless the import has stopped, and stop it if the function fails."""
        try:
            if not self.stopped.is_set():
                function()
        except Stopped:
            pass
        except BaseException:
            self.stopped.set()
            raise
