"""The settings of each PostgreSQL session."""

import psycopg
import pytest

from callfs.metadata.postgres.pool import prepare_session
from tests.support.postgres import shared_server

pytestmark = pytest.mark.postgres


def test_commits_are_synchronous_whatever_the_default():
    with psycopg.connect(shared_server().new_schema(), autocommit=True) as connection:
        connection.execute("SET synchronous_commit = off")
        connection.execute("SET client_min_messages = error")
        prepare_session(connection, 10)
        assert connection.execute("SHOW client_min_messages").fetchall() == [("warning",)]
        assert connection.execute("SHOW synchronous_commit").fetchall() == [("on",)]
