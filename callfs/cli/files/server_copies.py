"""Has the server copy directories to new paths for ``callfs cp``, and reports the results."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from callfs.cli.files.failures import is_fatal
from callfs.cli.files.private_copies import PrivateCopies
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.interrupt import cleanup_on_signal
from callfs.client import Client, FileNotFound
from callfs.client.readers import KEEP, SOURCE, directory_of
from callfs.client.tree_copies import Result, TreeCopy

_MAX_COPIES = 8
"""The number of directories that are copied at once. A server runs ten copies per user."""


@dataclass(frozen=True)
class FinishedCopy:
    """
    A copy that has ended, and has yet to be reported.

    :ivar is_shared: whether it has left a home or a share, and is not private.
    :ivar readers: the other readers of its directory, if a notice needs them.
    """

    target: RemotePath
    result: Result
    is_shared: bool
    readers: str

    def report(self, pool: TransferPool) -> None:
        """Print the notices, and the errors unless the caller must continue file by file."""
        if self.readers:
            notices = PrivateCopies(self.target.server, pool.note)
            if self.is_shared:
                notices.add_shared(self.target.path, self.readers)
            for path in self.result.private:
                notices.add(path, self.readers)
            notices.finish(unnamed=self.result.private_count - len(self.result.private))
        if not self.result.is_unfinished:
            _report_problems(self.result, pool)


class ServerCopies:
    """The copies of one command. Several threads may request them."""

    def __init__(self, servers: Servers, pool: TransferPool, *, share: bool) -> None:
        self._servers = servers
        self._pool = pool
        self._share = share
        self._slots = threading.Semaphore(_MAX_COPIES)
        self._unreported: set[str] = set()
        """The paths of the copies that the server may have started, until their turn to be reported."""

    @contextmanager
    def naming_unreported(self) -> Iterator[None]:
        """Add the copies that an error leaves unreported to its message. No copy may outlast the block."""
        try:
            yield
        except Exception as error:
            if self._unreported:
                error.add_note(f"these copies may be incomplete: {', '.join(sorted(self._unreported))}")
            raise

    def report(self, copy: FinishedCopy) -> None:
        """Report a copy in its turn; see :meth:`FinishedCopy.report`."""
        self._unreported.discard(copy.target.path)
        copy.report(self._pool)

    def copy(self, source: RemotePath, target: RemotePath) -> FinishedCopy | None:
        """Copy a directory. Return ``None`` if the server cannot, for example because the target exists."""
        client, directory = self._servers.client(source), directory_of(target.path)
        if client is not self._servers.client(target) or self._pool.is_aborted or client.exists(target.path):
            return None
        leaves_home_or_share = not self._share and client._copy_intent(source.path, target.path) == SOURCE
        with self._slots:
            self._unreported.add(target.path)
            result = self._run(client, source, target)
        if result is None:
            self._unreported.discard(target.path)
            return None
        is_shared = leaves_home_or_share and client.exists(target.path) and not client.stat(target.path).is_private
        # The new directories have no grants, so those that are not private all have the same readers.
        readers = client._other_readers(directory) if is_shared or result.private_count else ()
        return FinishedCopy(target, result, is_shared, ", ".join(readers))

    def _run(self, client: Client, source: RemotePath, target: RemotePath) -> Result | None:
        copy = TreeCopy(client, source.path, target.path)
        readers = KEEP if self._share else SOURCE
        start = partial(copy.start, readers, stop_on_error=False, jobs=self._pool.chosen_jobs)
        try:
            is_started = start()
        except FileNotFound:
            client.mkdir(directory_of(target.path), if_private=self._servers.target_tree(target).private_above(""))
            is_started = start()
        if not is_started:
            return None
        with cleanup_on_signal(copy.remove):
            return copy.wait(partial(_count, self._pool.meter))


def _count(meter: ProgressMeter, files: int, size: int) -> None:
    meter.add_file(size, files)
    meter.add_bytes(size)
    for _ in range(files):
        meter.finish_file()


def _report_problems(result: Result, pool: TransferPool) -> None:
    if unnamed := result.skipped - len(result.problems):
        pool.note(f"{unnamed} entries were skipped besides the following; a copy into the result names all")
    for path, error in result.problems:
        if is_fatal(error):
            error.add_note("any remaining entries were skipped")
            raise error
        pool.report_error(error, path)
