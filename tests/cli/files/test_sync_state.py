"""One-way transfers leave ``.callfs-sync`` alone, because its trash can have the only copy of a file."""

import secrets

import pytest

from tests.cli.files.conftest import create

STATES = (".callfs-sync/trash/work", "d/.CallFS-Sync/state.db")


@pytest.fixture
def root(files):
    files.write(f"{(root := f'/{secrets.token_hex(4)}')}/file", b"file")
    return root


def remote_files(files, root):
    return {each.path[len(root) + 1 :] for each in files.list(root, recursive=True) if not each.is_directory}


def local_files(directory):
    return {each.relative_to(directory).as_posix() for each in directory.rglob("*") if each.is_file()}


def test_a_download_neither_deletes_nor_writes_it(run, folder, files, root):
    local = create(folder / "local", *STATES, "d/extra")
    files.write(f"{root}/.callfs-sync/trash/work", b"theirs")
    done = run("sync", "--delete", f":{root}", "local")
    assert done.stdout == "1 file copied (4 B), 1 deleted, 0 unchanged.\n"
    assert "kept local/d/.CallFS-Sync because it belongs to a two-way sync" in done.stderr
    assert f"skipped {root}/.callfs-sync because" in done.stderr
    run("get", f"{root}", "local/d/")
    assert "choose another name" in run("get", f"{root}/.callfs-sync", "local", status=1).stderr
    assert local_files(local) == {*STATES, "file", f"d{root}/file"}
    assert (local / STATES[0]).read_text() == STATES[0]
    run("get", f"{root}/.callfs-sync", "saved")
    assert local_files(folder / "saved") == {"trash/work"}


def test_a_directory_that_contains_it_is_not_replaced_by_a_file(run, folder, root):
    local = create(folder / "local", "file/deep/.callfs-sync/trash/work")
    assert "kept local/file/deep/.callfs-sync" in run("sync", "--delete", f":{root}", "local", status=1).stderr
    assert local_files(local) == {"file/deep/.callfs-sync/trash/work"}


def test_it_is_uploaded_only_by_name(run, folder, files, root):
    create(folder / "local", *STATES)
    assert "the source is empty" in run("sync", "--delete", "local", f":{root}", status=2).stderr
    assert "skipped local/.callfs-sync because" in run("put", "local", root).stderr
    assert run("put", "--exclude", ".[cC]all*", "local", root).stderr == ""
    assert remote_files(files, root) == {"file"}
    run("put", "local/.callfs-sync/trash", root)
    run("sync", "local/.callfs-sync/trash", f":{root}/rescued")
    assert remote_files(files, root) == {"file", "trash/work", "rescued/work"}


def test_a_sync_between_servers_leaves_it_on_both_sides(run, files, root):
    for path in ("a/new", "a/.callfs-sync/ours", "b/old", "b/d/.callfs-sync/theirs"):
        files.write(f"{root}/{path}", b"text")
    run("sync", "--delete", f":{root}/a", f":{root}/b")
    assert remote_files(files, f"{root}/b") == {"new", "d/.callfs-sync/theirs"}


def test_cp_copies_it_like_any_other_entry(run, files, root, monkeypatch):
    monkeypatch.setattr("callfs.cli.files.server_copies.ServerCopies.copy", lambda *_: None)
    files.write(f"{root}/a/.callfs-sync/work", b"text")
    run("cp", "-r", f"{root}/a", f"{root}/b")
    assert remote_files(files, f"{root}/b") == {".callfs-sync/work"}
