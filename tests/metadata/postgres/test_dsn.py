"""Connection strings: what is added to them, and what is said of one that is wrong."""

import socket

import psycopg
import pytest
from twisted.logger import capturedLogs
from twisted.trial.unittest import TestCase

from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.postgres.dsn import ConnectionString
from tests.contract.metadata_base import failure
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.postgres import shared_server

pytestmark = pytest.mark.postgres


@pytest.mark.parametrize(("added", "idle"), [("", 10), (" keepalives_idle=77", 77)])
def test_keepalives(added: str, idle: int) -> None:
    """Idle connections are kept alive in good time, unless the operator says otherwise."""
    dsn = ConnectionString(shared_server().dsn() + added)
    with (
        psycopg.connect(dsn.reveal, **dsn.options(5.0)) as connection,
        socket.socket(fileno=socket.dup(connection.fileno())) as transport,
    ):
        assert transport.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert transport.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == idle


class MisreadTests(PostgresBinding, TestCase):
    """Passwords with characters that end something in a URL."""

    async def test_a_password_that_was_not_encoded(self) -> None:
        """The message says what to encode, and no part of the password is shown."""
        place = f"127.0.0.1:{self.server().port}/postgres"
        # What libpq takes for the host is none that any name server would be asked for.
        for user in (
            "callfs:first@sec..ond/th:ird",
            "callfs:first@sec..ond",
            "127.0.0.1:first/sec..ond",
            "u:first%off",
        ):
            store = self.postgres_store(f"postgresql://{user}@{place}", op_timeout_seconds=0.5)
            with capturedLogs() as logged:
                refusal = str(await failure(store.open(), StoreUnusable))
            assert "%40 for @" in refusal
            for part in ("first", "sec..ond", "th:ird", "ird", "off"):
                assert part not in refusal
                assert part not in repr(logged)
