"""
Comparison of the referenced blobs with a backend's listing, which avoids one request per blob.

The two lists are ordered differently, and neither has to fit in memory. The referenced blobs are written to a
temporary database, and each page of the backend's listing removes the entries that it matches.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from callfs.backends.interfaces import BlobStat
from callfs.errors import InsufficientStorage
from callfs.model import BlobRef

CACHE_KIB = 32 * 1024


class Inventory:
    """
    The set of expected blobs that have not been seen yet.

    The methods block, so do not call them in a busy reactor. Any thread may call them, one at a time. A large
    inventory spills to a temporary file, at about 45 bytes per blob.

    :param cache_kib: the memory to use, in KiB.
    :ivar archived: the number of seen blobs in each of the bucket's archive classes.
    """

    def __init__(self, cache_kib: int = CACHE_KIB) -> None:
        self.archived = Counter[str]()
        self._unseen = 0
        # An empty name opens a temporary SQLite database. It stays in memory while small and is deleted with the
        # process.
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._database.execute("PRAGMA journal_mode = OFF")
        self._database.execute("PRAGMA synchronous = OFF")
        self._database.execute(f"PRAGMA cache_size = -{cache_kib}")
        self._database.execute("CREATE TABLE awaited (id TEXT PRIMARY KEY, size INTEGER NOT NULL) WITHOUT ROWID")

    def __len__(self) -> int:
        return self._unseen

    def expect(self, blobs: Iterable[BlobRef]) -> None:
        """
        Add blobs that are expected to exist.

        :raises callfs.errors.InsufficientStorage: there is no space for temporary files.
        """
        self._unseen += self._execute_many(
            "INSERT OR IGNORE INTO awaited VALUES (?, ?)", [(b.id, b.size) for b in blobs]
        )

    def mark_seen(self, listed: Iterable[BlobStat]) -> int:
        """
        Mark listed blobs as seen. A blob with an unexpected size remains missing.

        :return: the number of listed blobs that were expected.
        :raises callfs.errors.InsufficientStorage: there is no space for temporary files.
        """
        by_class: dict[str, list[tuple[str, int]]] = {}
        for blob in listed:
            by_class.setdefault(blob.archive_class, []).append((blob.id, blob.size))
        matched = 0
        for archive_class, rows in by_class.items():
            count = self._execute_many("DELETE FROM awaited WHERE id = ? AND size = ?", rows)
            matched += count
            if archive_class and count:
                self.archived[archive_class] += count
        self._unseen -= matched
        return matched

    def missing(self, after: str, limit: int) -> Sequence[str]:
        """Return one sorted page of the IDs that have not been seen, starting after ``after``."""
        rows = self._database.execute("SELECT id FROM awaited WHERE id > ? ORDER BY id LIMIT ?", (after, limit))
        return [blob_id for (blob_id,) in rows]

    def close(self) -> None:
        """Discard the inventory."""
        self._database.close()

    def _execute_many(self, statement: str, rows: Sequence[tuple[str, int]]) -> int:
        with _translate_disk_errors():
            self._database.execute("BEGIN")
            changed = self._database.executemany(statement, rows).rowcount
            self._database.execute("COMMIT")
        return changed


@contextmanager
def _translate_disk_errors() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        raise InsufficientStorage(
            f"the list of expected blobs does not fit in a temporary file ({error}); set TMPDIR to "
            "another directory"
        ) from error
