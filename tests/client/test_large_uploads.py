"""Large local files are gone on with where their upload broke off."""

import hashlib
import os
from pathlib import Path

import pytest

from callfs.client import Client, PreconditionFailed
from tests.client.test_interruptions import CONTENT, Interruptions
from tests.support.tcpswitch import TcpSwitch

pytestmark = pytest.mark.slow

MTIME = 1_750_000_000


@pytest.fixture(autouse=True)
def cache(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Where it is remembered what isn't finished."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache" / "callfs" / "uploads"


@pytest.fixture
def film(tmp_path: Path) -> Path:
    """A large file."""
    path = tmp_path / "film.mp4"
    path.write_bytes(CONTENT)
    os.utime(path, (MTIME, MTIME))
    return path


@pytest.mark.full_if(transport="tls")
def test_through_broken_connections(
    files: Client, shaky: Client, line: TcpSwitch, home: str, film: Path, cache: Path
) -> None:
    """What has arrived isn't sent again, and counts once."""
    cuts = Interruptions(line, 9_000_000)
    stored = shaky.upload(film, f"{home}/f.mp4", progress=cuts)
    assert (stored.path, stored.created) == (f"{home}/f.mp4", True)
    assert cuts.total == len(CONTENT)
    entry = files.stat(f"{home}/f.mp4")
    assert (entry.etag, entry.content_type, entry.mtime.timestamp()) == (stored.etag, "video/mp4", MTIME)
    assert files.read(f"{home}/f.mp4") == CONTENT
    assert list(cache.iterdir()) == []


def test_by_the_next_program(files: Client, home: str, film: Path) -> None:
    """After a program has ended in the middle the next one sends only what is missing."""

    def give_up(count: int) -> None:
        seen.append(count)
        if sum(seen) > 25_000_000:
            raise KeyboardInterrupt

    seen: list[int] = []
    with pytest.raises(KeyboardInterrupt):
        files.upload(film, f"{home}/f", progress=give_up)
    counts: list[int] = []
    files.upload(film, f"{home}/f", progress=counts.append)
    assert counts[0] > 5_000_000, "that is there already"
    assert sum(counts) == len(CONTENT)
    assert files.read(f"{home}/f") == CONTENT


@pytest.mark.full_if(transport="tls")
def test_finished_before(files: Client, home: str, film: Path, cache: Path) -> None:
    """What a program finished, and couldn't forget any more, doesn't count once the file has gone."""
    kept: dict[Path, str] = {}
    files.upload(
        film, f"{home}/f", progress=lambda _: kept.update({path: path.read_text() for path in cache.iterdir()})
    )
    (remembered,) = kept
    remembered.write_text(kept[remembered])
    counts: list[int] = []
    files.upload(film, f"{home}/f", progress=counts.append)
    assert len(counts) == 1, "nothing is sent again"
    files.remove(f"{home}/f")
    remembered.write_text(kept[remembered])
    assert files.upload(film, f"{home}/f").created
    assert files.stat(f"{home}/f").size == len(CONTENT)


def test_replaces_only_when_asked(files: Client, home: str, film: Path) -> None:
    """As with small files."""
    files.write(f"{home}/f", b"old")
    with pytest.raises(PreconditionFailed):
        files.upload(film, f"{home}/f", overwrite=False)
    assert files.read(f"{home}/f") == b"old"
    assert not files.upload(film, f"{home}/f").created
    assert files.stat(f"{home}/f").size == len(CONTENT)


@pytest.mark.full_if(transport="tls")
@pytest.mark.parametrize(
    ("before", "kept", "after"),
    [(b"head", slice(4, None), b""), (b"", slice(-4), b"tail"), (b"", slice(None), b"tail"), (b"", slice(-4), b"")],
    ids=["in what was sent", "in the rest", "longer", "shorter"],
)
def test_other_content_of_the_same_time(
    files: Client, home: str, film: Path, before: bytes, kept: slice, after: bytes
) -> None:
    """What was begun with other content isn't mixed into the new one, nor in its way for ever."""

    def give_up(count: int) -> None:
        seen.append(count)
        if sum(seen) > 25_000_000:
            raise KeyboardInterrupt

    seen: list[int] = []
    with pytest.raises(KeyboardInterrupt):
        files.upload(film, f"{home}/f", progress=give_up)
    content = before + CONTENT[kept] + after
    film.write_bytes(content)
    os.utime(film, (MTIME, MTIME))
    files.upload(film, f"{home}/f")
    assert hashlib.sha256(files.read(f"{home}/f")).digest() == hashlib.sha256(content).digest()
