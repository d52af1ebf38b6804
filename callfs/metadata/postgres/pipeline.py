"""
Sends several statements to the PostgreSQL server in one write.

psycopg's pipeline writes each statement by itself, and ends with a flush request. The server applies no timeout in
the middle of a pipeline or after that request, so a process that was paused there would keep its locks. This module
therefore overrides private methods of psycopg, whose minor version is pinned. libpq still splits a pipeline that
exceeds its buffer, but writes the pieces in immediate succession.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, cast

from psycopg import Cursor, Pipeline
from psycopg.abc import PQGen
from psycopg.generators import send

from callfs.metadata.postgres.connection import Connection


class _BufferedPipeline(Pipeline):
    def _communicate_gen(self) -> PQGen[None]:
        yield from ()

    def _exit_gen(self) -> PQGen[None]:
        self._enqueue_sync()
        while self.command_queue:
            self.command_queue.popleft()()
        yield from send(self.pgconn)
        yield from self._fetch_gen(flush=False)


def one_round_trip(connection: Connection) -> AbstractContextManager[object]:
    """
    Return a context that sends its statements when it ends. Their rows must not be fetched before then.

    If a statement fails, the server skips the rest, and the context raises that error.
    """
    connection._pipeline = _BufferedPipeline(connection)
    return connection.pipeline()


class NotReadYet(Exception):
    """A query has been noted for the next round trip; see :func:`with_pipelined_reads`."""


class _PipelinedReads:
    """A substitute for a connection. It repeats the results that it has, and collects all other queries."""

    def __init__(self) -> None:
        self.wanted: dict[tuple[str, str], tuple[Sequence[Any], bool]] = {}
        self.results: dict[tuple[str, str], Cursor[Any]] = {}

    def execute(self, text: str, parameters: Sequence[Any] = (), binary: bool = False) -> Cursor[Any]:
        key = text, repr(parameters)
        if (cursor := self.results.get(key)) is None:
            self.wanted[key] = parameters, binary
            raise NotReadYet
        if cursor.rownumber:
            cursor.scroll(0, "absolute")
        return cursor


def with_pipelined_reads[T](connection: Connection, compute: Callable[[Connection], T]) -> T:
    """
    Repeat a computation until all of its queries have results. Each repetition costs one round trip.

    :param compute: has no side effects. It catches :class:`NotReadYet`, and continues with its independent parts.
    """
    reads = _PipelinedReads()
    while True:
        result = compute(cast(Connection, reads))
        if not reads.wanted:
            return result
        with one_round_trip(connection):
            for key, (parameters, binary) in reads.wanted.items():
                reads.results[key] = connection.execute(key[0], parameters, binary=binary)
        reads.wanted.clear()
