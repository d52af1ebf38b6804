"""Large content passes a proxy that limits the size of a request, with the rules of a single request."""

import io
import os
import random
import subprocess
import sys
from base64 import b64encode
from pathlib import Path

import pytest

from callfs.client import ApiError, ChecksumMismatch, Client, PreconditionFailed, piped_uploads, resumed_uploads
from callfs.client.fsspec_adapter import CallFSFileSystem
from tests.support import tus
from tests.support.manual import block
from tests.support.nginx import limiting_nginx
from tests.support.s3_api import s3_endpoint, s3_settings

pytestmark = pytest.mark.tools

LIMIT = 100_000
CONTENT = random.Random(1).randbytes(3 * LIMIT + 7)
OPTIONS = {"content_type": "a/b", "tags": {"t": "1"}, "metadata": {"m": "2"}, "headers": {"content-language": "é"}}


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def proxied(daemon, tmp_path, monkeypatch):
    """A client behind the proxy. Its sizes are scaled down like the limit."""
    for module, name in (
        (resumed_uploads, "MAX_REQUEST_BYTES"),
        (resumed_uploads, "MIN_RESUMABLE_BYTES"),
        (piped_uploads, "PART_BYTES"),
    ):
        monkeypatch.setattr(module, name, getattr(module, name) // 1000)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with limiting_nginx(tmp_path, daemon.origin, LIMIT) as url, Client(url, daemon.keys["alice"]) as client:
        yield client


def test_every_way_to_write(proxied, files, daemon, home, tmp_path, monkeypatch, sent):
    monkeypatch.setenv("CALLFS_CLIENT_URL", proxied.url)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    (tmp_path / "local").write_bytes(CONTENT)
    options = OPTIONS | {"private": True}
    proxied.upload(tmp_path / "local", f"{home}/upload", **options)
    for name, content in {"bytes": CONTENT, "file": io.BytesIO(CONTENT), "stream": iter([CONTENT])}.items():
        assert proxied.write(f"{home}/{name}", content, **options).created
    proxied.copy_from(files, f"{home}/bytes", f"{home}/copy")
    for mode in ("wb", "ab"):
        with CallFSFileSystem(skip_instance_cache=True).open(f"default{home}/{mode}", mode, **options) as file:
            file.write(CONTENT)
    assert not [each for each in sent if each.method == "PATCH" and "/v1/files" in each.target], "not atomic"
    entries = list(files.list(home, details=True))
    assert len(entries) == 7
    for entry in entries:
        assert files.read(entry.path) == CONTENT
        assert ({name: getattr(files.stat(entry.path), name) for name in OPTIONS}, entry.is_private) == (
            OPTIONS,
            True,
        )


def test_one_request_if_there_is_no_room_for_parts(daemon, alice, files, home, monkeypatch):
    monkeypatch.setattr(resumed_uploads, "MAX_REQUEST_BYTES", LIMIT)
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(home, quota={"bytes": 4 * LIMIT})
    other = tus.begun(alice, 3 * LIMIT, {"Upload-Metadata": f"path {b64encode(f'{home}/other'.encode()).decode()}"})
    assert files.read(files.write(f"{home}/f", CONTENT).path) == CONTENT
    alice.request("DELETE", other, headers={"Tus-Resumable": "1.0.0"})


def test_preconditions(proxied, files, home):
    old = files.write(f"{home}/f", b"old")
    for conditions in ({"overwrite": False}, {"if_match": '"other"'}):
        with pytest.raises(PreconditionFailed):
            proxied.write(old.path, CONTENT, **conditions)
    assert not proxied.write(old.path, CONTENT, if_match=old.etag).created


def test_a_change_during_the_write_stores_nothing(proxied, files, home):
    content = bytearray(CONTENT)
    with pytest.raises(ChecksumMismatch):
        proxied.write(f"{home}/f", content, progress=lambda _: content.__setitem__(-1, CONTENT[-1] ^ 1))
    assert not files.exists(f"{home}/f")


def test_an_interrupted_write_leaves_no_upload(proxied, files, home):
    with pytest.raises(ZeroDivisionError):
        proxied.write(f"{home}/f", CONTENT, progress=lambda _: 1 / 0)
    assert f"{home}/f" not in [each.path for each in files.uploads()]


@pytest.mark.usefixtures("proxied")
def test_a_conflict_has_the_error_of_a_small_write(files, home):
    codes = set()
    for content in (b"small", CONTENT):
        with pytest.raises(ApiError) as raised:
            files.write(home, content)
        codes.add(raised.value.code)
    assert len(codes) == 1


def test_a_key_that_cannot_read_or_change(proxied, files, home):
    key = files.create_key(level="append", path=home).key
    with Client(proxied.url, key) as client:
        assert client.write(f"{home}/f", CONTENT, headers=OPTIONS["headers"]).created
    assert files.stat(f"{home}/f").headers == OPTIONS["headers"]


@pytest.mark.full
def test_the_recipes_pass_a_limit_of_100_mb(start_daemon, tmp_path):
    node = start_daemon(s3_settings())
    for name in ("rest", "s3", "photos"):
        (tmp_path / name).mkdir()
    (tmp_path / "photos/film").write_bytes(content := random.Random(2).randbytes(120_000_000))
    with (
        limiting_nginx(tmp_path / "rest", node.origin, 100_000_000) as url,
        limiting_nginx(tmp_path / "s3", s3_endpoint(node), 100_000_000) as endpoint,
        Client(url, node.keys["alice"]) as client,
    ):
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(tmp_path),
            "CALLFS_CLIENT_URL": url,
            "CALLFS_CLIENT_KEY": node.keys["alice"],
            "S3_ENDPOINT": endpoint,
            "AWS_ACCESS_KEY_ID": "alice",
            "AWS_SECRET_ACCESS_KEY": node.keys["alice"],
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "RESTIC_REPOSITORY": f"s3:{endpoint}/restic",
            "RESTIC_PASSWORD": "secret",
        }
        script = block("clients", "buckets s3") + (
            'aws --endpoint-url "$S3_ENDPOINT" s3 cp --quiet photos/film s3://albums/aws\n'
            "restic init; restic backup --pack-size 64 photos\n"
            "callfs put photos/film /albums/put; callfs sync photos :/albums/sync"
        )
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=variables, check=True)
        client.write("/albums/write", content)
        for name in ("photos/film", "aws", "put", "sync/film", "write"):
            assert client.read(f"/albums/{name}") == content
