"""Which failures to connect are waited out, whatever the server's language."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.metadata.postgres.connect_failure import is_pooler_waiting, may_connect_later
from tests.support.ports import free_port
from tests.support.postgres import shared_server

pytestmark = pytest.mark.postgres


def refuse(listener: socket.socket, code: str, message: str) -> None:
    """Answer one startup message with a fatal error."""
    with listener.accept()[0] as connection:
        connection.recv(4096)
        fields = f"SFATALE\0VFATAL\0C{code}\0M{message}\0\0".encode()
        connection.sendall(b"E" + struct.pack("!I", len(fields) + 4) + fields)


@pytest.mark.parametrize(
    ("code", "message", "expected"),
    [
        ("57P03", "das Datenbanksystem startet", True),
        ("53300", "tut mir leid, schon zu viele Verbindungen", True),
        ("28P01", "Passwort-Authentifizierung für Benutzer »callfs« fehlgeschlagen", False),
        ("3D000", 'database "starting up" does not exist', False),
    ],
)
def test_only_the_code_counts(code: str, message: str, expected: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        listener.settimeout(10)
        thread.submit(refuse, listener, code, message)
        dsn = f"host=127.0.0.1 port={listener.getsockname()[1]} sslmode=disable gssencmode=disable"
        assert may_connect_later(dsn, 10) is expected


@pytest.mark.parametrize(
    "change", [{"password": "wrong"}, {"dbname": "missing"}, {"sslmode": "require"}, {"sslmode": "nonsense"}]
)
def test_needs_the_operator(change: dict[str, str]) -> None:
    assert not may_connect_later(shared_server().dsn(**change), 10)


def test_server_is_down_or_back() -> None:
    assert may_connect_later(shared_server().dsn(port=free_port()), 10)
    assert may_connect_later(shared_server().dsn(), 10)


def test_pgbouncer_without_a_server():
    cached = "FATAL:  server login has been failing, cached error: das Datenbanksystem startet (server_login_retry)"
    assert is_pooler_waiting(Exception(cached))
    assert not is_pooler_waiting(Exception("FATAL:  password authentication failed"))
