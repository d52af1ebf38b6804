"""Thumbnails and stored headers."""

import pytest
from PIL import Image

from callfs.client import (
    BadRequest,
    Client,
    ContentDamaged,
    NotAFile,
    UnsupportedMediaType,
)
from callfs.client.fsspec_adapter import CallFSFileSystem
from tests.cli.servers import Reply, played
from tests.support.images import decoded, encoded, plain

HEADERS = {
    "Cache-Control": "max-age=60",
    "Content-Disposition": 'attachment; filename="Grüße 東京.txt"',
    "content-encoding": "gzip",
    "CONTENT-LANGUAGE": "de",
}
STORED = {name.lower(): value for name, value in HEADERS.items()}
TRANSPARENT = encoded(Image.new("RGBA", (800, 600), (1, 2, 3, 4)), "PNG")


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def resumable(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr("callfs.client.resumed_uploads.MIN_RESUMABLE_BYTES", 4)
    monkeypatch.setattr("callfs.client.piped_uploads.PART_BYTES", 4)


@pytest.mark.parametrize(
    ("picture", "options", "expected"),
    [
        (plain(), {}, ("image/jpeg", 320, 240)),
        (plain(), {"size": 160, "fit": "square"}, ("image/jpeg", 160, 160)),
        (plain(), {"size": 640, "format": "webp"}, ("image/webp", 640, 480)),
        (plain((90, 70)), {"fit": "square", "format": "webp"}, ("image/webp", 70, 70)),
        (TRANSPARENT, {}, ("image/webp", 320, 240)),
    ],
    ids=["default", "square", "webp", "small", "transparent"],
)
def test_thumbnail(files, home, picture, options, expected):
    files.write(f"{home}/a.png", picture)
    found = files.thumbnail(f"{home}/a.png", **options)
    assert (found.content_type, found.width, found.height) == expected
    assert decoded(found.data).size == expected[1:]


def test_refused_thumbnails(files, home):
    files.write(path := f"{home}/a.txt", b"text")
    with pytest.raises(UnsupportedMediaType):
        files.thumbnail(path)
    with pytest.raises(BadRequest, match="160"):
        files.thumbnail(path, 100)
    with pytest.raises(NotAFile):
        files.thumbnail(home)
    for name in ("fit", "format"):
        with pytest.raises(ValueError, match=name):
            files.thumbnail(path, **{name: "other"})


def test_another_response_is_no_thumbnail():
    def respond(_):
        raise Reply(200, b"<html>", **{"X-Request-ID": "0" * 16, "Content-Type": "image/jpeg"})

    with played(respond) as server, Client(server.url, "key") as client, pytest.raises(ContentDamaged):
        client.thumbnail("/a.jpg")


@pytest.mark.parametrize("content", [b"abc", b"resumable"])
def test_every_write_stores_headers(files, home, tmp_path, resumable, sent, content):
    (tmp_path / "f").write_bytes(content)
    options = {"headers": HEADERS, "metadata": {"a": "b"}}
    files.write(f"{home}/bytes", content, **options)
    files.write(f"{home}/stream", iter([content]), private=True, **options)
    files.upload(tmp_path / "f", f"{home}/file", **options)
    files.copy_from(files, f"{home}/file", f"{home}/copy")
    assert sum(request.target == "/v1/uploads" for request in sent) == (3 if content == b"resumable" else 0)
    found = [
        (each.headers, files.stat(each.path).headers, each.metadata, files.read(each.path))
        for each in files.list(home, details=True)
    ]
    assert found == [(STORED, STORED, {"a": "b"}, content)] * 4


def test_fsspec_stores_headers(files, daemon, home, no_login, monkeypatch):
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    for mode, headers in [("wb", HEADERS), ("ab", {"Content-Language": "en"})]:
        with CallFSFileSystem(skip_instance_cache=True).open(f"default{home}/f", mode, headers=headers) as file:
            file.write(b"x")
    assert files.stat(f"{home}/f").headers == STORED | {"content-language": "en"}


@pytest.mark.parametrize(
    "headers", [{"Expires": "0"}, {"If-Match": "*"}, {"Cache-Control": "a\r\nb: c"}, {"Cache-Control": 1}]
)
def test_invalid_headers_write_nothing(files, home, resumable, headers):
    with pytest.raises((ValueError, TypeError), match="header"):
        files.write(f"{home}/f", iter([b"resumable"]), headers=headers)
    assert not files.exists(f"{home}/f")
