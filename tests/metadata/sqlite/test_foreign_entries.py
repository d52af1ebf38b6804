"""The counts of foreign entries are what a recount finds, whatever commands came, many in one transaction."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from callfs.errors import CallFSError
from callfs.metadata.commands import AttributeChanges, Command, TakeApart
from callfs.metadata.sqlite.database_file import schema
from callfs.metadata.sqlite.rows import REMOVED, ROOT
from callfs.metadata.sqlite.statements import ADD_TOP, invariants
from callfs.metadata.sqlite.transaction import Transaction
from callfs.model import Principal
from tests.support.commands import Commands

NAMES = st.sampled_from(["a", "b", "c"])
PATHS = st.lists(NAMES, min_size=1, max_size=5).map(lambda names: "/" + "/".join(names))
USERS = st.sampled_from([Principal("alice"), Principal("bob"), Principal("root", is_admin=True)])
OWNERS = st.sampled_from([None, None, "alice", "bob"])
ACTIONS = st.tuples(
    st.sampled_from(["create", "put", "make_directory", "move", "move", "move", "change", "remove", "take_apart"]),
    USERS,
    PATHS,
    PATHS,
    OWNERS,
    st.booleans(),
)


def command(make: Commands, action: tuple[str, Principal, str, str, str | None, bool]) -> Command[Any]:
    """What an action asks for."""
    kind, principal, path, destination, owner, flag = action
    match kind:
        case "take_apart":
            return TakeApart(at=make.tick(), garbage_not_before_at=make.now, limit=3)
        case "change":
            return make.change(path, principal, owner=owner, mode=0o755)
        case "remove":
            return make.remove(path, principal=principal, recursive=flag)
        case "move":
            attributes = AttributeChanges(owner=owner)
            options = {"attributes": attributes, "overwrite": flag, "create_parents": True}
            return make.move(path, destination, principal=principal, **options)
    made: Command[Any] = getattr(make, kind)(path, principal=principal)
    return made


@settings(max_examples=150, derandomize=True, deadline=None, database=None)
@given(batches=st.lists(st.lists(ACTIONS, min_size=1, max_size=12), min_size=1, max_size=6))
def test_counts(batches: Sequence[Sequence[Any]]) -> None:
    """After each transaction everything that the store relies on holds, these counts included."""
    make = Commands()
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.executescript(schema())
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute("INSERT INTO store (id) VALUES ('0')")
        connection.executemany(ADD_TOP, [(ROOT,), (REMOVED,)])
        for batch in batches:
            connection.execute("BEGIN")
            transaction = Transaction(connection)
            for action in batch:
                with suppress(CallFSError):
                    transaction.apply(command(make, action))
            transaction.flush()
            connection.execute("COMMIT")
            for sentence, query in invariants():
                assert connection.execute(query).fetchall() == [], sentence
