"""Walks a source depth-first and divides it into batches. Memory use depends only on the depth of the tree."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from callfs import paths
from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import EXPECTED_ERRORS, Skipped, is_fatal
from callfs.cli.importing.source import Source, SourceEntry
from callfs.errors import InvalidPath
from callfs.web.semantics.dates import is_representable

MAX_SMALL_BYTES = 256 * 1024
"""The maximum size of a file that shares a request with others. Larger files are streamed or cloned."""
MAX_BATCH_BYTES = 2 * 1024 * 1024

Report = Callable[[Exception, str], object]
"""A function that reports an error for a path of the source."""


@dataclass
class Batch:
    """
    Entries that can be imported independently of all other batches.

    :param directories: directories, including all ancestors of the batch's entries. Parents come first.
    :param inherited: the number of leading ``directories`` that belong to earlier batches.
    :param finished: the directories whose descendants are all in this or earlier batches. Children come first.
    """

    directories: list[SourceEntry]
    inherited: int
    files: list[SourceEntry] = field(default_factory=list)
    finished: list[SourceEntry] = field(default_factory=list)
    size: int = 0

    def __len__(self) -> int:
        return len(self.directories) - self.inherited + len(self.files) + len(self.finished)


def batches(
    source: Source, root: SourceEntry, destination: str, excludes: Excludes, report: Report
) -> Iterator[Batch]:
    """Yield the batches for the descendants of a directory, and report the entries that cannot be imported."""
    ancestors, listings = [root], [source.children(root)]
    batch = Batch([root], 1)
    while listings:
        directory = ancestors[-1]
        try:
            entry = next(listings[-1], None)
        except EXPECTED_ERRORS as error:
            if is_fatal(error):
                raise
            report(error, directory.path)
            entry = None
        if entry is None:
            listings.pop()
            batch.finished.append(ancestors.pop())
        elif excludes.matches(entry.path, entry.is_directory):
            continue
        elif (problem := _problem(entry, directory, destination)) is not None:
            report(problem, entry.path)
        elif entry.is_directory:
            ancestors.append(entry)
            listings.append(source.children(entry))
            batch.directories.append(entry)
        elif entry.size > MAX_SMALL_BYTES:
            yield Batch(list(ancestors), len(ancestors), [entry], size=entry.size)
        else:
            batch.files.append(entry)
            batch.size += entry.size
        if len(batch) >= source.batch_size or batch.size >= MAX_BATCH_BYTES or not listings:
            yield batch
            batch = Batch(list(ancestors), len(ancestors))


def _problem(entry: SourceEntry, directory: SourceEntry, destination: str) -> Exception | None:
    """Return the reason why an entry cannot be imported, if there is one."""
    if entry.error is not None:
        return entry.error
    skipped = "skipped with its contents" if entry.is_directory else "skipped"
    try:
        paths.valid_name(entry.path[len(directory.path) + bool(directory.path) :])
        if len(destination) + len(entry.path) >= paths.MAX_PATH_BYTES // 4:  # a character has up to four bytes
            paths.canonical(f"{destination}/{entry.path}")
    except InvalidPath as error:
        return Skipped(f"{skipped}: {error.message}")
    if entry.mtime is not None and not is_representable(entry.mtime):
        return Skipped(f"{skipped}: its modification time is outside the years 1 to 9999")
    return None
