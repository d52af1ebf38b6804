"""Messages for commands that are used wrongly, and input from text editors."""

import io
import os
import shlex
import sys
from pathlib import Path

import pytest

from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.prompts import read_secret
from callfs.client import Client, servers
from tests.acceptance.conftest import DaemonShare
from tests.cli.files.conftest import Run, create

MISTAKES = [
    ("put trip", 2, "TARGET is missing; add a path on the server, for example: callfs put trip /"),
    ("put :HOME/f HOME", 3, "SOURCE must be a local path"),
    ("put '' HOME", 2, "path is empty"),
    ("put trip https://files.example/", 2, "is a URL"),
    ("get HOME/f work:/f", 2, "is the local TARGET"),
    ("get HOME/f* HOME/missing* trip/1", 1, "multiple sources require a directory"),
    ("cp HOME/f", 2, "TARGET is missing"),
    ("cp trip/1 HOME", 3, "use 'callfs put'"),
    ("cp HOME/f HOME/d/f", 5, "use --force"),
    ("cp HOME/d HOME/e", 2, "use -r"),
    ("mv HOME/f", 2, "TARGET is missing"),
    ("mv HOME/f HOME/d", 5, "use --force"),
    ("mv HOME/f HOME", 2, "already there"),
    ("rm HOME/d", 5, "use -r"),
    ("tree HOME/f", 1, "is a file; use 'callfs ls -l'"),
    ("get HOME/f trip/1/", 5, "it is not a directory"),
    ("rm -r ''", 2, "path is empty"),
    ("sync trip/1 :HOME", 2, "use 'callfs put'"),
    ("sync --delete trip :HOME/f", 5, "is a file"),
    ("sync --delete :HOME ''", 2, "path is empty"),
    ("sync --allow-empty trip :HOME", 2, "requires --delete"),
    ("sync --exclude '[z-a]' trip :HOME", 2, "not a valid pattern"),
    ("share HOME/f --for 366d", 2, "'366d' is not a duration from 1s to 1y"),
    ("share HOME --list --uses 2", 2, "--uses applies only to a new link"),
    ("share --end", 2, "PATH is missing"),
    ("login host:8443", 2, "use https://host:8443"),
    ("login ftp://host", 2, "not a valid server URL"),
    ("login --ca-file trip/1 https://host", 2, "contains no certificate"),
    ("chmod HOME/f 600", 2, "the first argument must be a mode"),
    ("chown HOME/f bob", 2, "the first argument must be a user"),
]


@pytest.mark.parametrize(("command", "status", "message"), MISTAKES, ids=[each[0] for each in MISTAKES])
def test_mistake(run: Run, files: Client, folder: Path, home: str, command: str, status: int, message: str) -> None:
    """The message names the problem in the terms of the command line."""
    create(folder, "trip/1")
    for path in ("f", "d/f"):
        files.write(f"{home}/{path}", b"f")
    assert message in run(*shlex.split(command.replace("HOME", home)), status=status).stderr


def test_familiar_flags(run: Run, folder: Path, home: str) -> None:
    """Flags of the Unix commands that request the default behavior are accepted."""
    run("mkdir", "-p", f"{home}/d")
    run("put", "-r", "--type", "text/x-test", str(create(folder / "d", ".f")), home)
    assert run("ls", "-lah", f"{home}/d").stdout == run("ls", "-l", f"{home}/d").stdout
    assert '"text/x-test"' in run("ls", "--json", f"{home}/d").stdout
    assert run("ls", "-h").stdout.startswith("Usage:")


def test_commands_continue_after_an_error(run: Run, files: Client, home: str) -> None:
    """A missing path does not keep a command from handling the remaining ones."""
    files.write(f"{home}/f", b"f")
    sources = (f"{home}/missing", f"{home}/missing*", f"{home}/f")
    assert run("cat", *sources, status=3).stdout == "f"
    assert run("ls", *sources, status=3).stdout == f"{home}/f\n"
    run("cp", *sources, f"{home}/a/", status=3)
    run("mv", *sources, f"{home}/b/", status=3)
    assert files.read(f"{home}/a/f") == files.read(f"{home}/b/f") == b"f"


def test_a_parent_segment_is_refused(run: Run, files: Client, home: str) -> None:
    """Commands that normalize a path must not resolve what the server would refuse."""
    files.write(f"{home}/bob/f", b"f")
    path = f"{home}/eve/../bob"
    for arguments in (("get", path, "back/"), ("rm", "-r", path), ("sync", "--two-way", ".", f":{path}")):
        assert "'..' segment" in run(*arguments, status=2).stderr
    assert files.exists(f"{home}/bob/f")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "latin-1"])
def test_secret_from_a_file(monkeypatch: pytest.MonkeyPatch, encoding: str) -> None:
    """A key or password is read as UTF-8, and the message for another encoding says what to use."""
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO("s\xe9cret\r\n".encode(encoding))))
    if not encoding.startswith("utf-8"):
        with pytest.raises(UsageFailure, match="save the file as UTF-8"):
            read_secret("API key")
    else:
        assert read_secret("API key") == "s\xe9cret"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_several_secrets_from_an_open_pipe(monkeypatch, encoding):
    secrets = ["first", "second€password", "a\u4e0ab"]
    reading, writing = os.pipe()
    with open(reading) as stdin, open(writing, "wb", buffering=0) as pipe:
        monkeypatch.setattr(sys, "stdin", stdin)
        pipe.write("".join(f"{each}\r\n" for each in secrets).encode(encoding))
        assert [read_secret("Password") for _ in secrets] == secrets
        pipe.close()
        with pytest.raises(UsageFailure, match="is empty"):
            read_secret("Password")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_ca_file_from_an_editor(secure_share: DaemonShare, tmp_path: Path, encoding: str) -> None:
    """A CA file can have a byte order mark and CRLF line ends."""
    daemon = secure_share.daemon()
    (tmp_path / "ca.pem").write_text(daemon.cert_path.read_text(), encoding, newline="\r\n")
    with servers.Server(daemon.origin, daemon.keys["alice"], str(tmp_path / "ca.pem")).client() as client:
        assert client.stat("/").is_directory
