"""The classification of PostgreSQL errors."""

import psycopg
import pytest

from callfs.metadata.postgres.errors import lost_connection
from tests.support.postgres import shared_server
from tests.support.waiting import pace

pytestmark = pytest.mark.postgres


def test_ended_in_a_transaction() -> None:
    """A connection that the server ended during a transaction was lost, whatever class psycopg gives the error."""
    with shared_server().connect() as connection:
        connection.execute("SET idle_in_transaction_session_timeout = 10")
        connection.execute("BEGIN")
        pace(0.1)
        with pytest.raises(psycopg.Error) as error:
            connection.execute("SELECT 1")
    assert error.value.sqlstate == "25P03"
    assert lost_connection(error.value)


@pytest.mark.parametrize("code", ["25P03", "25P04", "57P01", "57P02", "57P05", "08006"])
def test_lost(code: str) -> None:
    """What ends a connection is another attempt, whatever class the code has."""
    assert lost_connection(psycopg.errors.lookup(code)() if code != "25P04" else _TransactionTimeout())


class _TransactionTimeout(psycopg.InternalError):
    """As psycopg has it from PostgreSQL 17 on."""

    sqlstate = "25P04"
