"""Sends the changes of a command to the PostgreSQL server in one round trip."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

import msgspec
import psycopg

from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.errors import ConcurrentUpdate

# ruff: noqa: S608 -- statements are built only from constants


_NO_RESULT = -1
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


def execute_statements(connection: Connection, statements: Sequence[Statement]) -> None:
    """
    Execute the statements in order.

    :raises ConcurrentUpdate: a statement did not find the state that the decision was based on.
    """
    if 0 < len(statements) <= _MAX_COMBINED and all(statement.independent for statement in statements):
        _execute_combined(connection, statements)
    else:
        _execute_pipelined(connection, statements)


def _execute_combined(connection: Connection, statements: Sequence[Statement]) -> None:
    """Send a few changes as one statement, which is much cheaper than a pipeline for both client and server."""
    text = combine_statements(tuple(statement.text for statement in statements))
    parameters = [value for statement in statements for value in statement.parameters]
    found = connection.execute(text, parameters).fetchall()[0]
    for statement, count in zip(statements, found, strict=True):
        if statement.rows not in (None, count):
            raise ConcurrentUpdate


@functools.lru_cache(64)
def combine_statements(texts: tuple[str, ...]) -> str:
    """Combine several statements into one that returns the row count of each."""
    # Each CTE runs when its count is selected, so they run in this order, which is the lock order. PostgreSQL
    # behaves this way but does not guarantee it. In any other order two commands could deadlock, in which case the
    # server aborts one of them and it is retried.
    changes = ", ".join(f"c{number} AS ({text} RETURNING 1)" for number, text in enumerate(texts))
    counts = ", ".join(f"(SELECT count(*) FROM c{number})" for number in range(len(texts)))
    return f"WITH {changes} SELECT {counts}"


def _execute_pipelined(connection: Connection, statements: Sequence[Statement]) -> None:
    cursors = [connection.cursor() for _ in statements]
    first_error: psycopg.Error | None = None
    try:
        with connection.pipeline():
            try:
                for statement, cursor in zip(statements, cursors, strict=True):
                    cursor.execute(statement.text, statement.parameters)
            except psycopg.Error as error:
                first_error = error  # caught here because the pipeline's exit would log that the rest was aborted
    except psycopg.Error as error:
        first_error = first_error or error
    # A failed guard takes precedence, because it is the cause of any error in a later statement.
    for statement, cursor in zip(statements, cursors, strict=True):
        if statement.rows is not None and cursor.rowcount not in (statement.rows, _NO_RESULT):
            raise ConcurrentUpdate
    if first_error is not None:
        raise first_error
