"""Private transfers, local files that change, and unexpected entries at a download's target."""

import os
from datetime import datetime
from pathlib import Path, PurePosixPath

import pytest

from callfs.cli.files.copiers import Uploader
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.client import Client, ContentChanged, PreconditionFailed, local_files, resumed_uploads
from callfs.client.connections import ConnectionPool, Request, Response
from tests.support.daemon import Daemon
from tests.support.short_io import short_io

CONTENT = b"secret" * 200_000


@pytest.fixture
def transport() -> str:
    """The transport does not affect these tests."""
    return "http"


@pytest.fixture(params=["single", "resumable"])
def source(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A local file that is uploaded in one request, or as a resumable upload."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    if request.param == "resumable":
        monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
    (tmp_path / "source").write_bytes(CONTENT)
    os.utime(tmp_path / "source", (1000, 1000))
    return tmp_path / "source"


def interrupt(_: int) -> None:
    raise KeyboardInterrupt


def test_mtime_of_a_small_upload(files: Client, home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The mtime needs no second request."""
    send, methods = ConnectionPool.send, []

    def record(pool: ConnectionPool, request: Request) -> Response:
        methods.append(request.method)
        return send(pool, request)

    (tmp_path / "source").write_bytes(b"x")
    os.utime(tmp_path / "source", (1000, 1000))
    monkeypatch.setattr(ConnectionPool, "send", record)
    files.upload(tmp_path / "source", f"{home}/f")
    assert methods == ["PUT"]
    assert files.stat(f"{home}/f").mtime.timestamp() == 1000


@pytest.mark.parametrize("exists", [False, True])
def test_private_upload_is_never_readable(
    files: Client, daemon: Daemon, home: str, source: Path, monkeypatch: pytest.MonkeyPatch, exists: bool
) -> None:
    """After each request of a private upload, another user can read none of the new content."""
    if exists:
        files.write(f"{home}/f", b"old")
    send, readable = ConnectionPool.send, set()

    def send_and_look(pool: ConnectionPool, request: Request) -> Response:
        response = send(pool, request)
        for entry in bob.list(home) if request.method not in ("GET", "HEAD") else ():
            if not entry.is_private:
                readable.add(bob.read(entry.path))
        return response

    with Client(daemon.origin, daemon.keys["bob"]) as bob:
        monkeypatch.setattr(ConnectionPool, "send", send_and_look)
        stored = files.upload(source, f"{home}/f", private=True)
    assert readable <= {b"", b"old"}
    assert (stored.path, stored.created, files.read(stored.path)) == (f"{home}/f", not exists, CONTENT)
    assert [(each.name, each.mode, each.mtime.timestamp()) for each in files.list(home)] == [("f", 0o600, 1000)]


def test_an_intent_outlasts_the_replaced_file(files: Client, home: str, source: Path) -> None:
    """If the file disappears during the upload, the new one is private too."""
    path = files.write(f"{home}/f", b"old").path
    old = [path]
    files.upload(source, path, private=True, progress=lambda _: old and files.remove(old.pop()))
    assert (files.stat(path).mode, files.read(path)) == (0o600, CONTENT)


def test_interrupted_private_upload(files: Client, home: str, source: Path) -> None:
    """An interrupted upload leaves no file and can be repeated. A refused one does not change the mode."""
    with pytest.raises(KeyboardInterrupt):
        files.upload(source, f"{home}/f", private=True, progress=interrupt)
    assert list(files.list(home)) == []
    files.upload(source, f"{home}/f", private=True)
    files.change(f"{home}/f", mode=0o644)
    with pytest.raises(PreconditionFailed):
        files.upload(source, f"{home}/f", private=True, overwrite=False)
    assert not files.stat(f"{home}/f").is_private


def test_private_upload_resumes(files: Client, home: str, source: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next attempt continues the upload that an interrupted one created."""
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
    with pytest.raises(KeyboardInterrupt):
        files.upload(source, f"{home}/f", private=True, progress=interrupt)
    assert len([each for each in files.uploads() if each.path.startswith(home)]) == 1
    files.upload(source, f"{home}/f", private=True)
    assert not [each for each in files.uploads() if each.path.startswith(home)]


@pytest.mark.parametrize("mode", ["ab", "r+b"], ids=["grows", "modified"])
def test_file_changes_while_it_is_read(
    files: Client, home: str, source: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    """A growing file is stored with its initial length, a modified one is not stored, and both are reported."""
    send, notes = ConnectionPool.send, []

    def change_and_send(pool: ConnectionPool, request: Request) -> Response:
        with source.open(mode) as file:
            file.write(os.urandom(8))
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", change_and_send)
    uploader = Uploader(LocalTree(str(source)), RemoteTree(files, f"{home}/f"), notes.append)
    arguments = (uploader.source.stat(""), "", lambda _: None)
    if mode == "ab":
        uploader.copy(*arguments, intent="keep", is_new=True)
        assert files.read(f"{home}/f") == CONTENT
        assert notes == [f"{source} changed during the upload; the server has its earlier content"]
    else:
        with pytest.raises(ContentChanged, match="changed while it was being read"):
            uploader.copy(*arguments, intent="keep", is_new=True)
        assert list(files.list(home)) == []


def test_file_without_a_size(files: Client, home: str) -> None:
    """A file that reports a size of zero is uploaded with its content."""
    files.upload("/proc/version", f"{home}/f")
    assert files.read(f"{home}/f") == Path("/proc/version").read_bytes()


@pytest.mark.parametrize("exists", [False, True])
def test_private_download_is_never_readable(files: Client, home: str, tmp_path: Path, exists: bool) -> None:
    """The partial file of a private download is private from the start, even if it replaces a public file."""
    files.write(f"{home}/f", CONTENT, private=True)
    if exists:
        (tmp_path / "f").touch(0o644)
    modes = set()
    files.download(
        f"{home}/f", tmp_path / "f", progress=lambda _: modes.update(p.stat().st_mode for p in tmp_path.glob(".*"))
    )
    assert modes == {(tmp_path / "f").stat().st_mode} == {0o100600}


@pytest.mark.parametrize(
    "plant", [os.symlink, os.link, lambda _, path: os.mkfifo(path)], ids=["sym", "hard", "pipe"]
)
def test_planted_partial_file(
    files: Client, home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, plant
) -> None:
    """A link or pipe with the name of the partial file is not written to."""
    monkeypatch.setattr(local_files, "MIN_RESUMABLE_BYTES", 1)
    files.write(f"{home}/f", CONTENT)
    with pytest.raises(KeyboardInterrupt):
        files.download(f"{home}/f", tmp_path / "f", progress=interrupt)
    (partial,) = tmp_path.iterdir()
    partial.unlink()
    (tmp_path / "victim").touch()
    plant(tmp_path / "victim", partial)
    files.download(f"{home}/f", tmp_path / "f")
    assert ((tmp_path / "f").read_bytes(), (tmp_path / "victim").read_bytes()) == (CONTENT, b"")


def test_download_without_overwriting(files: Client, home: str, tmp_path: Path) -> None:
    """A file that appears during the download is kept."""
    files.write(f"{home}/f", CONTENT)
    with pytest.raises(FileExistsError):
        files.download(f"{home}/f", tmp_path / "f", overwrite=False, progress=lambda _: (tmp_path / "f").touch())
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("f", b"")]


def test_download_to_an_open_descriptor(files: Client, home: str, tmp_path: Path) -> None:
    """A name such as /dev/stdout is written to, not replaced, even if it leads to a regular file."""
    files.write(f"{home}/f", b"f")
    with (tmp_path / "out").open("w+b") as file:
        files.download(f"{home}/f", f"/dev/fd/{file.fileno()}")
        assert file.read() == b"f"


def test_argument_types(files: Client, home: str, source: Path) -> None:
    """Paths can be path objects and modes can be octal strings. Likely mistakes raise before anything is sent."""
    path = PurePosixPath(home, "f")
    files.upload(source, path)
    files.copy(path, path.with_name("g"))
    files.move(path.with_name("g"), f"{home[1:]}/h")
    files.mkdir(path.with_name("d"))
    files.remove(path.with_name("d"))
    files.write(path, b"text")
    files.change(path, mode="0600")
    files.share(path)
    assert (files.read(path), files.stat(path).mode) == (b"text", 0o600)
    assert [entry.name for entry in files.list(path.parent)] == ["f", "h"]
    with files.open(path, start=2, end=2) as empty:
        assert empty.read() == b""
    for mode in (600, "rw", -1, 0o100644, True):
        with pytest.raises(ValueError, match="0o600"):
            files.change(path, mode=mode)
    with pytest.raises(ValueError, match="time zone"):
        files.change(path, mtime=datetime.fromisoformat("2026-01-01"))
    with pytest.raises(ValueError, match="byte range"):
        files.open(path, start=-1)
    with pytest.raises(TypeError, match="upload"):
        files.write(path, source)
    with pytest.raises(TypeError, match="path must be"):
        files.read(b"/f")


def test_listing_below_the_depth_limit(files: Client, home: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A recursive listing continues below the depth that one request can cover, and stays in order."""
    monkeypatch.setattr("callfs.client.files.MAX_DEPTH", 1)
    for path in ("a/b/c/d/e/f", "a/b-c/d", "a/b0", "z/y/x"):
        files.write(f"{home}/{path}", b"")
    paths = [entry.path for entry in files.list(home, recursive=True)]
    assert (len(paths), paths) == (12, sorted(paths))
    assert len(list(files.list(home, recursive=True, max_depth=3))) == 10


def test_download_with_short_writes(files, home, tmp_path):
    files.write(f"{home}/f", b"0123456789")
    with short_io():
        files.download(f"{home}/f", tmp_path / "f")
    assert (tmp_path / "f").read_bytes() == b"0123456789"


def test_a_short_alias_on_windows_is_not_overwritten(tmp_path, monkeypatch):
    """Windows finds a file under its 8.3 alias, but does not list that name."""
    monkeypatch.setattr(local_files, "WINDOWS", True)
    (tmp_path / "long name.txt").write_text("kept")
    os.link(tmp_path / "long name.txt", alias := tmp_path / "LONGNA~1.TXT")
    target = local_files.Target(alias, None, overwrite=True, private=None)
    assert target.status().st_size == 4
    monkeypatch.setattr(local_files, "_names", lambda *_: ["long name.txt"])
    with pytest.raises(FileExistsError, match="short alias"):
        target.status()
