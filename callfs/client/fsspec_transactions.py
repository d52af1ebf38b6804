"""The transactions of the fsspec file system, which publish several files at once."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from fsspec.transaction import Transaction

from callfs.client.fsspec_files import Writer
from callfs.client.parallel import run_all

_reordering = threading.Lock()


class ConcurrentTransaction(Transaction):  # type: ignore[misc]
    """A transaction whose last file, often a marker of success, is published only after all others."""

    def complete(self, commit: bool = True) -> None:
        """Publish or discard the files. Discarding needs no request."""
        batch = []
        while len(self.files) > 1 and self.files[0].is_complete:  # an unclosed file ends the transaction
            batch.append(self.files.popleft())
        self.files.appendleft(_Batch(batch, self.fs._key))
        super().complete(commit)

    @contextmanager
    def in_order_of(self, paths: Sequence[str]) -> Iterator[None]:
        """Order the files that a block opens concurrently as if it had opened one path after another."""
        start, positions = len(self.files), {self.fs._strip_protocol(path): n for n, path in enumerate(paths)}
        try:
            yield
        finally:
            with _reordering:
                opened = [self.files.pop() for _ in range(start, len(self.files))][::-1]
                self.files.extend(sorted(opened, key=lambda file: positions.get(file.path, -1)))


class _Batch:
    """
    Closed files that fsspec commits or discards as one.

    :param key: returns the form of a path that orders concurrent changes.
    """

    def __init__(self, files: Sequence[Writer], key: Callable[[str], str]) -> None:
        self._files = files
        self._key = key

    def commit(self) -> None:
        try:
            list(run_all(Writer.commit, self._files, paths=lambda file: [self._key(file.path)]))
        finally:
            self.discard()

    def discard(self) -> None:
        for file in self._files:
            file.discard()
