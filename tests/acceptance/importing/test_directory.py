"""Imports of local directories."""

import os
import signal
import sys

import pytest

from callfs.client import CallFSError, Client
from callfs.client.values import to_microseconds
from tests.acceptance.importing.conftest import (
    LARGE,
    MTIME_NS,
    client_of,
    hooked,
    importing,
    local_files,
    remote_files,
    write_tree,
)
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs
from tests.support.forking import begin, child_environment
from tests.support.ports import free_port
from tests.support.waiting import eventually

FILES = {
    "a b%20#?.txt": b"text",
    "empty": b"",
    "caf\u00e9.html": b"composed",
    "cafe\u0301.html": b"decomposed",
    "d/e/large.png": os.urandom(LARGE),
    "d/above the upload limit": os.urandom(3_000_000),
}
WITHOUT_PRIVILEGES = ("setpriv", "--bounding-set", "-dac_override,-dac_read_search")


def is_readable(node, path):
    with client_of(node, "bob") as bob:
        try:
            bob.read(path)
        except CallFSError:
            return False
    return True


def test_content_times_and_types(node, admin, source, top):
    write_tree(source, FILES)
    (source / "hollow").mkdir()
    for directory in (source / "d", source):
        os.utime(directory, ns=(0, -MTIME_NS))
    done = importing(node, "--owner", "alice", source, top)
    assert (done.stdout, done.stderr) == (f"Imported 6 files (3.1 MiB) to {top}.\n", "")
    assert remote_files(admin, top) == local_files(source) == FILES
    entries = {entry.path[len(top) + 1 :]: entry for entry in admin.list(top, recursive=True)}
    assert {to_microseconds(entries[name].mtime) for name in FILES} == {MTIME_NS // 1000}
    assert to_microseconds(entries["d"].mtime) == to_microseconds(admin.stat(top).mtime) == -MTIME_NS // 1000
    assert {entry.owner for entry in entries.values()} == {"alice"}
    assert entries["hollow"].is_directory
    assert [entries[name].content_type for name in ("a b%20#?.txt", "d/e/large.png")] == ["text/plain", "image/png"]
    assert {blob.stat().st_nlink for blob in node.blobs()} == {1}


def test_many_batches(node, admin, source, top):
    files = {f"{number % 3}/{number % 50}/{number}": b"%d" % number for number in range(700)}
    write_tree(source, files)
    importing(node, source, top)
    entries = {entry.path[len(top) + 1 :]: entry for entry in admin.list(top, recursive=True)}
    assert {name: entry.size for name, entry in entries.items() if not entry.is_directory} == {
        name: len(content) for name, content in files.items()
    }
    assert all(
        to_microseconds(each.mtime) == (source / name).stat().st_mtime_ns // 1000 for name, each in entries.items()
    )


def test_a_single_file(node, admin, source, top):
    write_tree(source, {"one": b"1"})
    importing(node, source / "one", f"{top}/")
    importing(node, source / "one", f"{top}/renamed")
    assert remote_files(admin, top) == {"one": b"1", "renamed": b"1"}


def test_the_default_owner_is_that_of_the_destination(node, admin, source, top):
    write_tree(source, {"d/f": b"1"})
    with client_of(node, "bob") as bob:
        bob.mkdir(top)
    importing(node, source, f"{top}/new")
    assert {entry.owner for entry in admin.list(top, recursive=True)} == {"bob"}


def test_closed_modes_make_new_entries_private(node, admin, source, top):
    write_tree(source, {"public": b"1", "secret": b"2", "large": bytes(LARGE), "closed/f": b"3", "later/f": b"4"})
    for name in ("secret", "large", "closed"):
        (source / name).chmod(0o750)
    importing(node, source, top)
    assert [name for name in sorted(local_files(source)) if is_readable(node, f"{top}/{name}")] == [
        "later/f",
        "public",
    ]
    write_tree(source, {"changed": b"old"})
    importing(node, source, top)
    write_tree(source, {"changed": b"edited", "later/new": b"5"})
    for name in ("public", "later", "changed"):
        (source / name).chmod(0o700)
    assert f"{top}/changed has the readers of its directory" in importing(node, source, top).stderr
    readable = [name for name in sorted(local_files(source)) if is_readable(node, f"{top}/{name}")]
    assert readable == ["changed", "later/f", "public"]


def test_a_download_that_is_imported_back_keeps_its_readers(node, admin, source, top):
    admin.create_share(top, {"user:bob": "write"})
    for name in ("edited", "same"):
        admin.write(f"{top}/docs/{name}", b"old")
    write_tree(source, {"docs/edited": b"new", "docs/same": b"old", "docs/added": b"1", "docs/secret": b"2"})
    for name in ("docs", "docs/edited", "docs/same", "docs/secret"):
        (source / name).chmod(0o700)
    importing(node, "--overwrite", source / "docs", f"{top}/docs")
    assert not any(each.is_private for each in admin.list(top, recursive=True))
    assert admin.read(f"{top}/docs/edited") == b"new"


@pytest.mark.parametrize("owner", [(), ("--owner", "alice")])
@pytest.mark.parametrize("is_nested", [False, True])
def test_existing_entries_of_any_share_keep_their_modes(node, admin, source, top, owner, is_nested):
    share, local = (f"{top}/team", source / "team") if is_nested else (top, source)
    admin.create_share(share, {"user:bob": "write"})
    for name in ("same", "docs/same"):
        admin.write(f"{share}/{name}", b"old")
    write_tree(local, {"same": b"old", "docs/same": b"old", "docs/added": b"1"})
    for path in (local, local / "same", local / "docs", local / "docs/same"):
        path.chmod(0o700)
    notes = importing(node, *owner, source, top).stderr
    assert all(is_readable(node, f"{share}/{name}") for name in ("same", "docs/same", "docs/added"))
    assert f"user:bob can read the new entries in {share}/docs" in notes


@pytest.mark.parametrize("name", ["", "a"])
def test_a_new_closed_entry_in_a_share_is_reported(node, admin, source, top, name):
    admin.create_share(top, {"user:bob": "write"})
    write_tree(source, {"a": b"1", "b": b"2"})
    for path in (source, source / "a"):
        path.chmod(0o700)
    arguments = ("--owner", "alice", source / name, f"{top}/new")
    assert importing(node, "--dry-run", *arguments).stderr == ""
    note = f"{top}/new has the readers of its directory, so user:bob can read it; 'callfs chmod o-r {top}/new'"
    assert note in importing(node, *arguments).stderr
    assert importing(node, *arguments).stderr == "", "nothing is new"


def test_local_modes_count_in_a_share_only_where_anyone_can_read(node, admin, source, top):
    admin.create_share(top, {"user:bob": "write"})
    admin.mkdir(f"{top}/scripts")
    admin.set_grants(f"{top}/scripts", {"anyone": "read"})
    write_tree(source, {"diary/page": b"1", "key": b"2", "scripts/key": b"3"})
    for name in ("diary", "key", "scripts/key"):
        (source / name).chmod(0o700)
    notes = importing(node, source, top).stderr
    assert [each.path for each in admin.list(top, recursive=True) if each.is_private] == [f"{top}/scripts/key"]
    assert f"{top}/diary has the readers of its directory, so user:bob can read it" in notes
    assert "1 more copy has the readers" in notes
    assert f"{top}/scripts/key is private" in notes


def test_a_refused_overwrite_leaves_the_file_readable(node, admin, source, top):
    admin.write(f"{top}/f", b"old")
    admin.set_policy(top, quota={"bytes": 10})
    write_tree(source, {"f": bytes(100)})
    (source / "f").chmod(0o600)
    importing(node, "--overwrite", source, top, status=1)
    assert is_readable(node, f"{top}/f")


def test_private_entries_in_another_users_directory_are_reported(node, admin, source, top):
    with client_of(node, "bob") as bob:
        bob.mkdir(f"{top}/bobs", private=True)
    write_tree(source, {"secret": b"1"})
    for path in (source, source / "secret"):
        path.chmod(0o700)
    assert importing(node, "--owner", "alice", source, f"{top}/bobs").stderr == "", "its own mode is private"
    write_tree(source, {"d/f": b"2"})
    notes = importing(node, "--owner", "alice", source, f"{top}/bobs").stderr
    assert f"{top}/bobs stays readable by user:bob" in notes
    assert f"'callfs chmod o+r {top}/bobs/d'" in notes


@pytest.mark.parametrize("owner", ["carol", "alice"])
def test_an_aborted_import_reports_the_readers_of_its_entries(start_daemon, source, owner):
    write_tree(source, {"a": bytes(LARGE), "b": bytes(LARGE)})
    source.chmod(0o700)
    daemon = start_daemon(start=False)
    daemon.start(launcher=[sys.executable, "-m", "tests.support.failing_daemon", "blob.written", "2"])
    with client_of(daemon) as admin:
        admin.create_share("/share", {"user:bob": "write"})
    done = importing(daemon, "--owner", owner, source, "/share", status=None)
    daemon.wait_ended()
    assert "stopped before it was complete" in done.stdout
    assert "can read the new entries" in done.stderr


def test_a_private_directory_merges_into_a_public_or_foreign_one(node, admin, source, top):
    write_tree(source, {"f": b"1", "d/f": b"2", "bobs/f": b"3"})
    for directory in (source, source / "bobs"):
        directory.chmod(0o700)
    write_tree(source, {"shared/f": b"4"})
    with client_of(node, "bob") as bob, client_of(node, "alice") as alice:
        bob.mkdir(f"{top}/bobs", private=True)
        alice.mkdir(f"{top}/shared")
    importing(node, "--owner", "alice", source, top)
    assert not any(admin.stat(path).is_private for path in (top, f"{top}/shared"))
    assert all(admin.stat(f"{top}/{name}").is_private for name in ("f", "d", "bobs/f", "shared/f"))


def test_a_private_directory_that_moves_away_is_not_recreated_as_a_public_one(node, admin, source, top):
    write_tree(source, {"closed/f": b"1"})
    (source / "closed").chmod(0o700)
    move_away = f"""
from callfs.client import Client
def hook(event, arguments):
    if event == "open" and arguments[0] == "f":
        Client({node.origin!r}, {node.keys["carol"]!r}).move("{top}/closed", "{top}/away")
sys.addaudithook(hook)"""
    assert "was moved or removed" in importing(node, source, top, status=1, program=hooked(move_away)).stderr
    assert remote_files(admin, top) == {}


@pytest.mark.root
def test_what_cannot_be_imported_is_reported_by_path(node, admin, source, top):
    write_tree(source, {"good": b"1", "locked": b"2", "shut/f": b"3", "back\\slash/f": b"4", "esc\x1b": b"5"})
    write_tree(source, {os.fsdecode(b"latin\xe9"): b"6"})
    (source / "link").symlink_to("good")
    (source / "outside").symlink_to(source.parent)
    os.mkfifo(source / "pipe")
    for name in ("locked", "shut"):
        (source / name).chmod(0)
    before = local_files(source)
    for options in (["--dry-run"], []):
        done = importing(node, *options, source, top, status=1, before=WITHOUT_PRIVILEGES)
        named = sorted(line.split(": ")[1].removeprefix(f"{source}/") for line in done.stderr.splitlines())
        assert named == ["back\\slash", "esc?", "latin?", "link", "locked", "outside", "pipe", "shut"]
        assert "8 errors" in done.stdout
    assert remote_files(admin, top) == {"good": b"1"}
    assert local_files(source) == before


@pytest.mark.parametrize("size", [10, LARGE])
def test_a_file_that_changes_while_it_is_read_is_not_published(node, admin, source, top, size):
    write_tree(source, {"f": bytes(size)})
    modify = f"""
read = os.read
def read_and_modify(fd, size):
    data = read(fd, size)
    if os.readlink(f"/proc/self/fd/{{fd}}") == "{source}/f":
        with open("{source}/f", "r+b") as file:
            file.write(b"x")
    return data
os.read = read_and_modify"""
    assert "changed" in importing(node, source, top, status=5, program=hooked(modify)).stderr
    assert remote_files(admin, top) == {}


def test_a_second_run_copies_only_changes(node, admin, source, top):
    write_tree(source, {"same": b"1", "grown": b"2", "touched": b"3", "sneaky": b"4", "large": bytes(LARGE)})
    importing(node, source, top)
    etags = {entry.name: entry.etag for entry in admin.list(top)}
    write_tree(source, {"grown": b"22", "new": b"5", "sneaky": b"x", "large": bytes(LARGE + 1)})
    os.utime(source / "touched", (5, 5))
    assert "Imported 3 files" in importing(node, source, top).stdout
    assert {entry.name for entry in admin.list(top) if entry.etag != etags.get(entry.name)} == {
        "grown",
        "new",
        "large",
    }
    assert admin.stat(f"{top}/touched").mtime.timestamp() == 5
    assert importing(node, "--checksum", source, top).stdout.splitlines() == [
        f"replaced {top}/sneaky",
        f"Imported 1 file (1 B) to {top}; 1 replaced; 5 unchanged.",
    ]
    assert remote_files(admin, top) == local_files(source)


def test_other_content_is_replaced_only_on_request(node, admin, source, tmp_path, top):
    write_tree(tmp_path / "other", {"theirs": b"other"})
    write_tree(source, {"edited": b"1"})
    importing(node, tmp_path / "other", top)
    importing(node, source, top)
    admin.write(f"{top}/edited", b"by a user")
    admin.write(f"{top}/uploaded", b"equal")
    write_tree(source, {"edited": b"2", "theirs": b"mine!", "uploaded": b"equal"})
    assert importing(node, source, top, status=5).stderr.count("use --overwrite") == 2
    assert remote_files(admin, top) == {"edited": b"by a user", "theirs": b"other", "uploaded": b"equal"}
    importing(node, "--overwrite", source, top)
    assert remote_files(admin, top) == local_files(source)


def test_private_content_never_replaces_the_file_of_another_user(node, source, top):
    write_tree(source, {"id_rsa": b"secret"})
    (source / "id_rsa").chmod(0o600)
    with client_of(node, "bob") as bob:
        bob.write(f"{top}/id_rsa", b"bait")
        assert "belongs to bob" in importing(node, "--overwrite", "--owner", "alice", source, top, status=5).stderr
        assert bob.read(f"{top}/id_rsa") == b"bait"


def test_the_owner_needs_no_access_to_the_destination(node, admin, source, top):
    write_tree(source, FILES)
    admin.mkdir(top, private=True)
    importing(node, "--owner", "bob", source, top)
    assert remote_files(admin, top) == FILES


def test_files_and_directories_never_replace_each_other(node, admin, source, top):
    write_tree(source, {"a/b/f": b"1", "c": b"2"})
    admin.write(f"{top}/a", b"file")
    admin.write(f"{top}/c/f", b"in a directory")
    done = importing(node, "--overwrite", "--move", source, top, status=1)
    assert len(done.stderr.splitlines()) == 2
    assert remote_files(admin, top) == {"a": b"file", "c/f": b"in a directory"}
    assert local_files(source) == {"a/b/f": b"1", "c": b"2"}


def test_patterns_from_a_file(node, admin, source, top, tmp_path):
    write_tree(source, {"f": b"1", "id.key": b"2"})
    (patterns := tmp_path / "patterns").write_text("*.{key,pem}\r\n")
    importing(node, "--exclude-from", patterns, source, top)
    assert remote_files(admin, top) == {"f": b"1"}


def test_dry_run_and_exclude(node, admin, source, top):
    write_tree(source, {"d/f": b"1", "d/f.tmp": b"2", "cache/f": b"3"})
    (source / "link.tmp").symlink_to("d")
    options = ("--exclude", "*.tmp", "--exclude", "/cache/", "--move", source, top)
    assert importing(node, "--dry-run", *options).stdout.splitlines() == [
        f"would create {top}/",
        f"would create {top}/d/",
        f"would move to {top}/d/f",
        f"Would import 1 file (1 B) to {top}.",
    ]
    assert top not in {entry.path for entry in admin.list("/")}
    assert len(local_files(source)) == 3
    importing(node, *options)
    assert remote_files(admin, top) == {"d/f": b"1"}
    assert local_files(source) == {"d/f.tmp": b"2", "cache/f": b"3"}


@pytest.mark.root
def test_overlap_is_refused(node, admin, source, tmp_path, top):
    admin.write("/so-that-blobs-exist", b"1")
    (tmp_path / "alias").symlink_to(node.root)
    for path in (
        node.folder,
        node.root,
        node.root / "blobs",
        node.database,
        f"{node.database}-wal",
        tmp_path / "alias",
    ):
        assert "belongs to the node" in importing(node, path, top, status=2).stderr
    assert "belongs to the node" in importing(node, "--move", node.config_path, top, status=2).stderr
    (source / "mounted").mkdir()
    mounting = ("unshare", "--mount", "sh", "-c", f'mount --bind {node.root} {source}/mounted && exec "$@"', "sh")
    assert "belongs to the node" in importing(node, "--move", source, top, status=1, before=mounting).stderr
    assert remote_files(admin, top) == {}


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (("{source}/missing", "/x"), 3, "No such file"),
        (("/dev/null", "/x"), 2, "neither a directory nor a regular file"),
        (("", "/x"), 2, "the source must be"),
        (("{source}", "/../x"), 2, "'..' segment"),
        (("{source}", "/a-file/x"), 2, "/a-file is a file"),
        (("{source}", "s3://bucket"), 2, "a path in the node's tree"),
        (("--owner", "nobody", "{source}", "/x"), 2, "there is no user nobody"),
        (("--ca-file", "ca.pem", "{source}", "/x"), 2, "only if the source is a URL"),
        (("--move", "s3://bucket", "/x"), 2, "only to a local source"),
        (("ftp://host/x", "/x"), 2, "the source must be"),
    ],
)
def test_mistakes(node, admin, source, arguments, status, message):
    admin.write("/a-file", b"")
    assert message in importing(node, *(each.format(source=source) for each in arguments), status=status).stderr


def test_the_node_must_run(start_daemon, source):
    assert "the node must be running" in importing(start_daemon(start=False), source, "/x", status=6).stderr


def test_a_quota_stops_the_import(node, admin, source, top):
    write_tree(source, {"large": bytes(LARGE)})
    admin.mkdir(top)
    assert callfs("policy", "set", "-c", str(node.config_path), top, "--quota", "1KiB").returncode == 0
    assert "quota" in importing(node, "--move", source, top, status=1).stderr
    assert list(local_files(source)) == ["large"]


@pytest.mark.postgres
def test_the_storage_policy_applies(tmp_path, source):
    write_tree(source, FILES)
    with running_cluster(tmp_path, "postgres", nodes=2) as cluster:
        first, second = cluster.nodes
        importing(first, "--move", source, "/d")
        first.kill()
        with client_of(second) as client:
            assert remote_files(client, "/d") == FILES


def test_serve_imports_without_touching_the_source(tmp_path, source):
    write_tree(source, FILES)
    (source / "link").symlink_to("empty")
    refused = callfs("serve", str(source / "trial"), "--import", str(source))
    assert (refused.returncode, (source / "trial").exists()) == (2, False)
    port, log = free_port(), tmp_path / "log"
    command = [sys.executable, "-m", "callfs", "serve", str(tmp_path / "trial"), "--import", str(source)]
    listeners = {"CALLFS_S3__LISTEN_ADDR": "", "CALLFS_METRICS__LISTEN_ADDR": "", "CALLFS_SERVER__WORKERS": "1"}
    with log.open("w") as output:
        process = begin(
            [*command, "--listen", f"127.0.0.1:{port}"],
            stderr=output.fileno(),
            environment=child_environment(listeners),
        )
    try:
        eventually(lambda: "Imported 6 files" in log.read_text(), within_seconds=60, what="the import")
        key = log.read_text().partition("Bearer ")[2].partition("'")[0]
        with Client(f"http://127.0.0.1:{port}", key) as client:
            assert remote_files(client, "/") == local_files(source) == FILES
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 1, "the symlink was skipped"
    finally:
        process.kill()
