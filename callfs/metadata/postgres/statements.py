"""Sends the changes of a command to the PostgreSQL server in one round trip."""

import functools
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import psycopg

from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.errors import ConcurrentUpdate
from callfs.metadata.postgres.pipeline import one_round_trip

# ruff: noqa: S608 -- statements are built only from constants


_CONFLICT = "write conflict, which CallFS retries"
# Plain SQL cannot raise an error. A failed cast does, and puts its text into the server's log.
_GUARD = f"(CASE count(*) WHEN {{rows}} THEN '0' ELSE '{_CONFLICT}' END)::integer"
_MAX_COMBINED = 10


class Statement(msgspec.Struct, frozen=True):
    """
    An SQL statement that modifies the store.

    :param rows: the number of rows that the statement must match, or ``None`` for any number. A different count
        indicates a write conflict.
    :param independent: whether the statement has the same effect whether or not the command's other statements ran
        before it, apart from constraints, which are checked at the end of a statement. Such a statement must not
        have a ``RETURNING`` clause.
    """

    text: str
    parameters: tuple[Any, ...]
    rows: int | None = None
    independent: bool = False


def execute_statements(connection: Connection, statements: Sequence[Statement], *, commit: bool = False) -> None:
    """
    Execute the statements in order. A failed guard is an error in the server, so the COMMIT can travel with them.

    :param commit: whether to commit the transaction, unless a statement fails.
    :raises ConcurrentUpdate: a statement did not find the state that the decision was based on.
    """
    try:
        with one_round_trip(connection):
            for text, parameters in _queries(statements):
                connection.execute(text, parameters)
            if commit:
                connection.execute("COMMIT", prepare=False)
    except psycopg.errors.InvalidTextRepresentation as error:
        if _CONFLICT in str(error):
            raise ConcurrentUpdate from None
        raise


def _queries(statements: Sequence[Statement]) -> Iterator[tuple[str, Sequence[Any]]]:
    if 1 < len(statements) <= _MAX_COMBINED and all(statement.independent for statement in statements):
        # One statement is much cheaper than several, for both client and server.
        text = _guarded(tuple((statement.text, statement.rows) for statement in statements))
        yield text, [value for statement in statements for value in statement.parameters]
        return
    for statement in statements:
        if statement.rows is None:
            yield statement.text, statement.parameters
        else:
            yield _guarded(((statement.text, statement.rows),)), statement.parameters


@functools.lru_cache(128)
def _guarded(statements: tuple[tuple[str, int | None], ...]) -> str:
    """Combine statements into one that fails unless each matches its number of rows."""
    # Each CTE runs when its count is selected, so they run in this order, which is the lock order. PostgreSQL
    # behaves this way but does not guarantee it. In any other order two commands could deadlock, in which case the
    # server aborts one of them and it is retried.
    changes, counts = [], []
    for number, (text, rows) in enumerate(statements):
        returning = "" if text.startswith("SELECT") else " RETURNING 1"
        changes.append(f"c{number} AS ({text}{returning})")
        count = "count(*)" if rows is None else _GUARD.format(rows=rows)
        counts.append(f"(SELECT {count} FROM c{number})")
    return f"WITH {', '.join(changes)} SELECT {', '.join(counts)}"
