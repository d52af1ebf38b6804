"""What a node keeps to itself: its files, and the secrets that it was given."""

import base64
import json
import stat
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import click
import pytest
from psycopg.conninfo import make_conninfo

from callfs.cli import main
from callfs.telemetry.redaction import is_secret_field
from tests.acceptance.conftest import StartDaemon
from tests.support.daemon import Daemon
from tests.support.postgres import shared_server as postgres_server
from tests.support.websocket import WebSocket, websocket_target

WITHOUT_UMASK = ("sh", "-c", 'umask 0; exec "$@"', "sh")

PASSWORD = "pa ss'w%rd:with/odd@ch&rs"


def test_files_are_for_their_owner_alone(start_daemon: StartDaemon) -> None:
    """Whatever the umask, nobody else may read or enter what the daemon makes: bytes, names, sockets."""
    daemon = start_daemon({"backend": {"inline_max_size": 0}}, wrapper=WITHOUT_UMASK, start=False)
    given = {*daemon.folder.rglob("*"), daemon.log_path}
    daemon.start()
    alice = daemon.client()
    alice.stored("/folder/file", b"content" * 1000)
    with WebSocket(alice, websocket_target("/other", "mode=upload")) as upload:
        assert upload.open
        made = set(daemon.folder.rglob("*")) - given
    assert {daemon.root, daemon.database, daemon.blob_of(b"content" * 1000)} <= made
    open_to_others = {
        str(path.relative_to(daemon.folder)): oct(path.lstat().st_mode)
        for path in made
        if path.exists() and stat.S_IMODE(path.lstat().st_mode) & 0o077
    }
    assert open_to_others == {}


def shown(daemon: Daemon, audit: Path) -> str:
    """All that others may see of a node: its command line, its log, and what it answers without a secret in it."""
    alice, nobody = daemon.client(), daemon.client(None)
    answers = [
        alice.request("GET", "/metrics"),
        alice.request("GET", "/v1/openapi.json"),
        alice.request("PATCH", "/v1/files/nothing", b'{"name": 7}'),
        alice.get("/nothing"),
        nobody.request("GET", "/health/ready"),
        nobody.request("GET", "/v1/files/", headers={"Authorization": f"Basic {daemon.keys['bob']}"}),
        nobody.request("GET", f"/v1/files/?api_key={daemon.keys['bob']}"),
        nobody.request("GET", f"/{daemon.keys['bob']}"),
    ]
    command_line = Path(f"/proc/{daemon.pid}/cmdline").read_text()
    said = [f"{answer.headers} {answer.body.decode()}" for answer in answers]
    return "\n".join([command_line, *said, daemon.log_text(), audit.read_text()])


@pytest.mark.postgres
def test_secrets_are_shown_nowhere(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """Keys, tokens, cookies and the database's odd password are in no log, answer, metric or argument."""
    server = postgres_server()
    quoted = PASSWORD.replace("'", "''")
    server.execute(f"CREATE ROLE odd SUPERUSER LOGIN PASSWORD '{quoted}'")
    dsn = make_conninfo(server.new_schema(), user="odd", password=PASSWORD)
    audit = tmp_path / "audit.log"
    daemon = start_daemon(
        {
            "metadata_store": {"type": "postgres", "dsn": dsn},
            "log": {"level": "debug", "audit_path": str(audit), "slow_request": 0.000001},
        }
    )
    alice = daemon.client()
    alice.stored("/file", b"content")
    link = alice.request("POST", "/v1/links/generate", json.dumps({"path": "/file", "expiry_seconds": 60}).encode())
    token = str(link.json()["token"])
    assert daemon.client(None).request("GET", f"/download/{token}").body == b"content"
    cookie = alice.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0].partition("=")[2]
    key = base64.urlsafe_b64encode((alice.key or "").encode()).decode().rstrip("=")
    with WebSocket(
        daemon.client(None), websocket_target("/file"), {"Sec-WebSocket-Protocol": f"callfs.bearer.{key}"}
    ) as download:
        assert download.receive_all()[1] == 1000
    text = shown(daemon, audit)
    assert daemon.terminate() == 0
    text += daemon.log_text()
    secrets = [*daemon.secrets(), token, cookie, key, PASSWORD, quote(PASSWORD, safe=""), "with/odd"]
    assert [secret for secret in secrets if secret in text] == []


def options(command: click.Command, name: str = "callfs") -> Iterator[tuple[str, click.Parameter]]:
    """All options and arguments, with the commands that they belong to."""
    yield from ((name, parameter) for parameter in command.params)
    if isinstance(command, click.Group):
        for each in command.list_commands(click.Context(command)):
            below = command.get_command(click.Context(command), each)
            assert below is not None
            yield from options(below, f"{name} {each}")


def test_no_command_needs_a_secret_as_an_argument() -> None:
    """Every user of a machine can read arguments. Each option for a secret says so, and can be left out."""
    found = [
        (command, parameter)
        for command, parameter in options(main)
        if is_secret_field(parameter.name or "")
        and not getattr(parameter, "is_flag", False)
        and parameter.metavar != "PATH"
    ]
    assert [(command, parameter.name) for command, parameter in found] == [
        ("callfs cluster join", "token"),
        ("callfs cluster join", "internal_secret"),
    ]
    for _, option in found:
        assert not option.required
        assert "keeps it out of the process list" in str(getattr(option, "help", ""))
