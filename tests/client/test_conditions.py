"""The conditions of uploads, moves and deletions."""

import hashlib

import pytest

from callfs.client import ChecksumMismatch, Client, PreconditionFailed
from tests.client.test_local_files import CONTENT, source, transport

__all__ = ["source", "transport"]


def test_an_upload_replaces_only_the_expected_version(files, home, source):
    old, new = (files.write(f"{home}/f", content) for content in (b"old", b"new"))
    with pytest.raises(PreconditionFailed):
        files.upload(source, f"{home}/f", if_match=old.etag)
    assert files.read(f"{home}/f") == b"new"
    files.upload(source, f"{home}/f", if_match=new.etag)
    assert files.read(f"{home}/f") == CONTENT


@pytest.mark.parametrize("other", [b"", CONTENT[::-1]], ids=["empty", "reversed"])
def test_an_upload_stores_only_the_expected_content(files, home, source, other):
    digest = hashlib.sha256(CONTENT).digest()
    files.upload(source, f"{home}/f", sha256=digest)
    source.write_bytes(other)
    with pytest.raises(ChecksumMismatch):
        files.upload(source, f"{home}/f", sha256=digest)
    assert files.read(f"{home}/f") == CONTENT


def test_a_move_takes_only_the_expected_version(files, home):
    old, new = (files.write(f"{home}/f", content) for content in (b"old", b"new"))
    with pytest.raises(PreconditionFailed):
        files.move(f"{home}/f", f"{home}/g", if_match=old.etag)
    files.move(f"{home}/f", f"{home}/g", if_match=new.etag)
    assert files.read(f"{home}/g") == b"new"


def test_an_unreadable_file_is_neither_moved_nor_deleted(daemon, files, home):
    files.write(path := f"{home}/shared/f", b"text", private=True)
    files.set_grants(f"{home}/shared", {"user:bob": "write"})
    with Client(daemon.origin, daemon.keys["bob"]) as bob:
        with pytest.raises(PreconditionFailed):
            bob.remove(path, if_readable=True)
        with pytest.raises(PreconditionFailed):
            bob.move_and_report(path, f"{path}-moved", if_readable=True)
        files.change(path, mode=0o644)
        bob.remove(path, if_readable=True)
    assert not files.exists(path)
