"""The saved copy of the key file that ``callfs setup`` writes."""

import errno
import os
import shlex
import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest

from callfs.cli.options import load_configuration
from callfs.cli.setup import encryption
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.encryption import check_saved_copy, save_copy
from callfs.cli.setup.plan import Plan
from callfs.encryption.key_file import add_key
from tests.support.daemon import Daemon
from tests.support.disk_calls import DiskCalls
from tests.support.encryption import enable


@pytest.fixture
def key_file(tmp_path):
    (path := tmp_path / "keys").write_text("the keys")
    return path


def test_the_copy_is_private_and_durable(key_file, tmp_path):
    with DiskCalls(tmp_path) as calls:
        save_copy(key_file, copy := tmp_path / "copy")
    assert calls.seen == [("fsync", "copy"), ("fsync", ".")]
    assert (copy.read_text(), copy.stat().st_mode & 0o777) == ("the keys", 0o600)


def test_a_file_that_has_appeared_is_kept(key_file, tmp_path):
    (copy := tmp_path / "copy").write_text("other keys")
    with pytest.raises(FileExistsError):
        save_copy(key_file, copy)
    assert copy.read_text() == "other keys"


def test_an_existing_copy_must_have_every_key(tmp_path):
    key_file, copy, installation = tmp_path / "keys", tmp_path / "copy", SimpleNamespace(data_directories=[])
    add_key(key_file, os.urandom)
    shutil.copy(key_file, copy)
    assert check_saved_copy(copy, key_file, installation, None) == copy
    add_key(key_file, os.urandom)
    with pytest.raises(WrongAnswer, match="is not a copy of"):
        check_saved_copy(copy, key_file, installation, None)


def test_a_failed_copy_is_removed(key_file, tmp_path, monkeypatch):
    def fail(_fd):
        raise OSError(errno.ENOSPC, "the disk is full")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="the disk is full"):
        save_copy(key_file, tmp_path / "copy")
    assert list(tmp_path.iterdir()) == [key_file]


def test_a_replacement_machine_is_told_to_install_the_existing_copy(tmp_path):
    key_file, copy, installation = tmp_path / "keys", tmp_path / "my copy", SimpleNamespace(data_directories=[])
    copy.write_text("no keys")
    with pytest.raises(WrongAnswer, match="choose another name"):
        check_saved_copy(copy, key_file, installation, None)
    copy.unlink()
    add_key(copy, os.urandom)
    with pytest.raises(WrongAnswer, match="already has keys") as refusal:
        check_saved_copy(copy, key_file, installation, None)
    assert shlex.split(str(refusal.value).rpartition(": ")[2]) == ["install", "-m", "600", str(copy), str(key_file)]
    key_file.write_bytes(copy.read_bytes())
    assert check_saved_copy(copy, key_file, installation, None) == copy


@pytest.mark.slow
def test_encryption_is_extended_to_the_disks_only_on_request(tmp_path):
    (tmp_path / "node").mkdir()
    with closing(Daemon(tmp_path / "node", {"backend": {"inline_max_size": 0}})) as node:
        enable(saved := tmp_path / "saved.keys", node.start(), options=["--except-disks"])
        config = load_configuration(node.config_path, warn=False).config

        def steps(keys):
            before, answers = SimpleNamespace(config=config), SimpleNamespace(keys=keys)
            plan = SimpleNamespace(config=config, _before=before, _answers=answers, _convert=None)
            return list(Plan._encryption_steps(plan))

        assert steps(None) == []
        assert encryption.is_active(config, on_disks=True) is False
        enabling, _converting = steps((config.encryption.key_file, saved))
        enabling.run()
        node.client().put("/file", b"content")
        assert [blob.name[0] for blob in node.blobs()] == ["1"]
        assert steps((config.encryption.key_file, saved)) == []
