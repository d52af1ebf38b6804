"""S3 mirrors transfer each change once, whichever protocol has made it, and little after an upgrade."""

import os
import subprocess
import sys
import time
from contextlib import closing

import pytest

from callfs.client import Client
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.acceptance.s3_api import test_times
from tests.acceptance.s3_api.test_clients import Shell
from tests.acceptance.s3_api.test_times import OLD, next_second, run, write
from tests.support import sftp, tus
from tests.support.releases import extract_release
from tests.support.s3_api import new_bucket, s3_client, s3_settings

pytestmark = pytest.mark.full

files = test_times.files

EARLIER = 1_000_000_000
MIRRORS = {
    "rclone": ("rclone sync", "s3:"),
    "mc": ("mc mirror --overwrite", "s3/"),
    "s5cmd": ("s5cmd --endpoint-url $S3_ENDPOINT sync", "s3://"),
    "aws": ("aws --endpoint-url $S3_ENDPOINT s3 sync --exact-timestamps", "s3://"),
}
"""The command and the prefix of a bucket. Without its option, aws never downloads a newer object of equal size."""


@pytest.fixture(scope="module")
def share(tmp_path_factory):
    settings = s3_settings(sftp.sftp_settings())
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("mirrors"), settings)) as share:
        yield share


@pytest.fixture
def daemon(share, request):
    shown_on_failure(request, shared := share.daemon())
    return shared


def download_command(tool, prefix, directory):
    command, scheme = MIRRORS[tool]
    return f"{command} '{scheme}{prefix}/{'*' * (tool == 's5cmd')}' {directory}/"


def upload_command(tool, directory, prefix):
    command, scheme = MIRRORS[tool]
    return f"{command} {directory}/ {scheme}{prefix}/"


def change_times(directory):
    found = [each for each in directory.rglob("*") if each.is_file()]
    return {str(each.relative_to(directory)): each.stat().st_ctime_ns for each in found}


def etags(client, directory):
    """Return the ETags of the REST API, which also change if the same content is uploaded again."""
    found = [each for each in client.list(directory, recursive=True) if not each.is_directory]
    return {each.path.removeprefix(f"{directory}/"): each.etag for each in found}


def differing(before, after):
    return {name for name in before | after if before.get(name) != after.get(name)}


@pytest.mark.parametrize("tool", MIRRORS)
def test_mirrors_transfer_the_changes_once(tool, daemon, s3, alice, files, bucket, mc, tmp_path):
    shell, local = Shell(daemon, tmp_path), tmp_path / "local"
    download = download_command(tool, f"{bucket}/site", "local")
    upload = upload_command(tool, "local", f"{bucket}/site")
    changed = ("rest", "webdav", "sftp", "tus", "restored", "moved", "d/f")
    earlier = {"X-CallFS-Set-MTime": "2001-09-09T01:46:40Z"}
    for key in ("site/restored", "next/f", "next.txt"):
        write(alice, f"/{bucket}/{key}", b"new", earlier)
    for key in (*changed, "same"):
        write(alice, f"/{bucket}/site/{key}", b"old")
    local.mkdir()
    run(tool, download, shell, mc)
    next_second()
    write(alice, f"/{bucket}/site/rest", b"new", earlier)
    assert alice.request("PUT", f"/dav/{bucket}/site/webdav", b"new", {"X-OC-Mtime": str(EARLIER)}).status == 204
    with closing(sftp.connect(daemon)) as session, session.opened(f"/{bucket}/site/sftp", "wb") as file:
        file.write(b"new")
        file.utime((EARLIER, EARLIER))
    fields = {"path": f"/{bucket}/site/tus", "mtime": str(1000 * EARLIER), "overwrite": "true"}
    assert tus.create(alice, 3, body=b"new", **fields).status == 201
    files.restore(f"/{bucket}/site/restored", overwrite=True)
    files.move(f"/{bucket}/next.txt", f"/{bucket}/site/moved", overwrite=True)
    files.remove(f"/{bucket}/site/d", recursive=True)
    files.move(f"/{bucket}/next", f"/{bucket}/site/d")
    assert {files.stat(f"/{bucket}/site/{key}").mtime.timestamp() for key in changed} == {EARLIER}

    first, stored = change_times(local), etags(files, f"/{bucket}/site")
    run(tool, download, shell, mc)
    second = change_times(local)
    assert differing(first, second) == set(changed)
    assert {(local / name).read_bytes() for name in changed} == {b"new"}
    run(tool, download, shell, mc)
    assert change_times(local) == second
    if tool in ("mc", "s5cmd"):  # they date a download by the local clock, and would upload it again
        for name in second:
            os.utime(local / name, (OLD, OLD))
    (local / "same").write_bytes(b"own")
    os.utime(local / "same", (time.time() + 2,) * 2)
    run(tool, upload, shell, mc)
    assert differing(stored, etags(files, f"/{bucket}/site")) == {"same"}
    assert alice.content(f"/{bucket}/site/same") == b"own"


DOWNLOADED_AGAIN = {
    "rclone": set(),
    "mc": {"source/put"},
    "s5cmd": {"source/put"},
    "aws": {"source/put", "source/moved", "copy/put", "copy/moved"},
}
"""``callfs put`` has uploaded a file of ``source``, whereas ``copy`` has only the mirror's own downloads."""


@pytest.mark.parametrize("tool", MIRRORS)
def test_an_upgrade_repeats_only_the_downloads_of_objects_with_a_new_time(tool, start_s3, mc, tmp_path):
    code = extract_release(tmp_path, "0.7.0")
    node = start_s3(fresh=True, environment={"PYTHONPATH": str(code)})
    shell, local, key = Shell(node, tmp_path), tmp_path / "local", node.keys["alice"]
    for directory in ("source", "copy"):
        (local / directory).mkdir(parents=True)
    (local / "source/put").write_bytes(b"content")
    os.utime(local / "source/put", (OLD, OLD))
    with closing(s3_client(node)) as s3:
        bucket = new_bucket(s3)
        for name in ("s3", "draft"):
            s3.put_object(Bucket=bucket, Key=f"down/{name}", Body=b"content")
    for prefix in ("down", "up"):
        put = [sys.executable, "-m", "callfs", "put", local / "source/put", f":/{bucket}/{prefix}/put"]
        login = {"HOME": str(tmp_path), "CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key}
        subprocess.run(put, cwd=code, env=login, check=True, timeout=60)
    next_second()
    with Client(node.origin, key) as client:
        client.set_policy(f"/{bucket}", history={"keep": 86_400})  # without it, 0.7.0 does not record a move
        client.move(f"/{bucket}/down/draft", f"/{bucket}/down/moved")
    next_second()

    def mirror():
        """Return the names of the downloaded and of the uploaded files."""
        with Client(node.origin, key) as client:
            before, stored = change_times(local), etags(client, f"/{bucket}/up")
            run(tool, upload_command(tool, "local/source", f"{bucket}/up"), shell, mc)
            for directory in ("source", "copy"):
                run(tool, download_command(tool, f"{bucket}/down", f"local/{directory}"), shell, mc)
            return differing(before, change_times(local)), differing(stored, etags(client, f"/{bucket}/up"))

    assert mirror() == ({"source/s3", "source/moved", "copy/put", "copy/s3", "copy/moved"}, set())
    next_second()
    assert mirror() == (set(), {"s3", "moved"})
    node.environment = {}
    node.restart()
    assert mirror() == (DOWNLOADED_AGAIN[tool], set())
    assert mirror()[0] == set()
