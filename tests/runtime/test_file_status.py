"""Only ``ENOENT`` and ``ENOTDIR`` mean that a file is missing."""

import errno
import os
from functools import partial

import pytest

from callfs.encryption.key_file import add_key
from callfs.errors import KeysUnusable
from callfs.runtime.file_status import exists, is_directory, is_file, is_socket, is_symlink, lexists, matching

TESTS = (exists, lexists, is_directory, is_file, is_socket, is_symlink)


def fail_once(monkeypatch, call, path, number):
    real, errors = getattr(os, call), [OSError(number, os.strerror(number), str(path))]

    def failing(name, **options):
        if errors and str(name) == str(path):
            raise errors.pop()
        return real(name, **options)

    monkeypatch.setattr(os, call, failing)


@pytest.mark.parametrize(
    ("name", "passed"),
    [
        ("file", {exists, lexists, is_file}),
        (".", {exists, lexists, is_directory}),
        ("link", {exists, lexists, is_file, is_symlink}),
        ("broken", {lexists, is_symlink}),
        ("missing", set()),
        ("file/below", set()),
    ],
)
def test_the_types(tmp_path, name, passed):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "broken").symlink_to("missing")
    assert {test for test in TESTS if test(tmp_path / name)} == passed


def test_matching(tmp_path):
    for name in ("a/2.db", "a/1.db", "a/1.log", "b/.hidden.db", "file"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert matching(tmp_path, "*/*.db") == [tmp_path / name for name in ("a/1.db", "a/2.db", "b/.hidden.db")]
    assert matching(tmp_path / "missing", "*") == []


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO, errno.ELOOP, errno.ESTALE, errno.ENOTCONN])
def test_any_other_error_is_raised(tmp_path, monkeypatch, number):
    for call, test in (*(("stat", each) for each in TESTS), ("listdir", partial(matching, pattern="*"))):
        fail_once(monkeypatch, call, tmp_path, number)
        with pytest.raises(OSError, match=os.strerror(number)):
            test(tmp_path)


def test_one_error_does_not_cost_a_key_file_its_keys(tmp_path, monkeypatch):
    add_key(path := tmp_path / "keys", os.urandom)
    before = path.read_bytes()
    fail_once(monkeypatch, "stat", path, errno.EIO)
    with pytest.raises(KeysUnusable, match="Input/output error"):
        add_key(path, os.urandom)
    assert path.read_bytes() == before
