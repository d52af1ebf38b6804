"""The SQLite store in a worker, which reads the database directly and forwards commands to the main process."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from callfs.metadata.commands import Command
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.deferreds import returns_deferred


class SharedSqliteStore(SqliteStore):
    """
    The store of a worker process. A commit is visible to the next read in every process.

    :param submit: sends a command to the process that owns the store, and behaves like :meth:`SqliteStore.apply`.
    :param on_corruption: called when a query finds that the database is corrupt.
    :param opened: the file that the main process has opened, if the path may name another one by now.
    """

    def __init__(
        self,
        *args: Any,
        submit: Callable[[Command[Any]], Deferred[Any]],
        on_corruption: Callable[[], None],
        opened: tuple[int, int] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.opened = opened
        self._submit = submit
        self._on_corruption = on_corruption

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """Connect. The main process has already prepared the database and holds its lock."""
        if self.opened is not None and self._identify_file() != self.opened:
            raise StoreUnusable(f"the database {self._file.path} was moved or replaced while the node was running")
        self._file.check_location()
        self._map("")
        self._readers = self._new_readers()
        self.store_id = self._readers.run_sync(_id)
        self._map("-wal")

    def stop_changes(self) -> None:
        """See :class:`SqliteStore`."""
        self._on_corruption()

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """
        Apply a command. It is durable when the Deferred fires. A command that has been sent cannot be withdrawn.
        """
        return self._submit(command)


def _id(connection: Any) -> str:
    return str(connection.execute("SELECT id FROM store").fetchall()[0][0])
