"""The end of an old log is applied under today's rules, and the durable steps around that."""

import secrets
from contextlib import closing

import msgspec
import pytest
from msgspec.structs import replace

from callfs.cluster.applier import decode_steps
from callfs.cluster.interfaces import StateUnusable
from callfs.cluster.log.file import LogFile
from callfs.encryption.keys import Keyring
from callfs.grants import settings_of
from callfs.ids import new_inode_id
from callfs.locks.raft.service import LOCKS
from callfs.locks.raft.table import LockTable
from callfs.metadata.accounts import KEYS, Key
from callfs.metadata.commands import Restore, RevokeLink, SetDirectory, WriteRecords
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history.items import BY_PATH, HISTORY_PATH, Kind, retained_of, version_of
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.raft.codec import encode_command
from callfs.metadata.raft.execute import METADATA
from callfs.metadata.raft.state_files import StateDirectory, current_state
from callfs.metadata.records import SetRecord
from callfs.metadata.refused_changes import REFUSED_CHANGES, RefusedChanges
from callfs.metadata.sqlite import queries
from callfs.metadata.storage.stored import S3, stored_of
from callfs.migrations.raft.commands import current_entries
from callfs.migrations.raft.files import TakeoverFiles
from callfs.migrations.raft.tail import apply_tail
from callfs.model import ROOT_INODE, Level, Principal
from callfs.raft.messages import Entry, EntryKind
from callfs.sharing import Intent, is_private
from tests.migrations.raft.old_clusters import unpack_directories
from tests.support.commands import Commands
from tests.support.disk_calls import DiskCalls

ADMIN = Principal("carol", is_admin=True)
BOB = Principal("bob", is_restricted=True)
FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_7 = 1, 5, 6, 10
"""The command versions in their logs."""


@pytest.fixture
def make():
    return Commands()


@pytest.fixture
def applied(tmp_path):
    """Apply commands or their fields as the tail of an old log, and return a connection to the result."""
    with closing(StateDirectory(tmp_path, secrets.token_bytes, 1.0)) as directory:
        state = directory.open()
        with closing(state.reader(may_wait=True)) as connection:

            def apply(version, *commands):
                requests = [(0, 0, 0, 1, 0, b"nonce")]
                for number, each in enumerate(commands, 1):
                    data = msgspec.msgpack.encode(each) if isinstance(each, dict) else encode_command(each)
                    requests.append((1, number, number, 1, version, METADATA + data))
                encoded = map(msgspec.msgpack.encode, requests)
                tail = [Entry(index, 1, EntryKind.COMMAND, data) for index, data in enumerate(encoded, 1)]
                assert apply_tail(state, tail, {}, secrets.token_bytes).index == len(tail) + 1
                assert queries.verify(connection) == []
                return connection

            yield apply


def fields(command, **more):
    return msgspec.msgpack.decode(encode_command(command)) | more


def refused(connection):
    rows = connection.execute("SELECT value FROM records WHERE key LIKE ?", (REFUSED_CHANGES.prefix + "%",))
    return [msgspec.msgpack.decode(value, type=RefusedChanges) for (value,) in rows]


def test_a_key_that_the_tail_rotates_gets_an_end(applied):
    key = Key(user="dora", user_id="1", digests=(b"old",), created_at=0, level=Level.MANAGE)
    created = KEYS.create("0" * 16, key)
    rotated = SetRecord(created.key, created.new, msgspec.msgpack.encode(replace(key, digests=(b"new", b"old"))))
    commands = [WriteRecords(at=1, lock="accounts", writes=(each,)) for each in (created, rotated)]
    rows = applied(FORMAT_7, *commands).execute("SELECT key, value FROM records WHERE key = ?", (created.key,))
    assert KEYS.decode(rows.fetchall())[0].value.previous_expires_at is not None


def test_private_uploads_stay_private(applied, make):
    writes = [make.put(f"/{intent.name}", readers=intent) for intent in (Intent.PRIVATE, Intent.LOCAL)]
    connection = applied(FORMAT_7, *writes, make.create("/mode", mode=0o600), make.create("/shared"))
    found = {
        name: is_private(queries.get(connection, f"/{name}").mode)
        for name in ("PRIVATE", "LOCAL", "mode", "shared")
    }
    assert found == {"PRIVATE": True, "LOCAL": True, "mode": True, "shared": False}


def share(make, policy=None):
    """Return the commands that create a share of Alice and Bob."""
    grants = {"user:alice": Level.WRITE, "user:bob": Level.WRITE}
    setting = SetDirectory(at=make.tick(), principal=ADMIN, path="/team")
    return (
        make.make_directory("/team", principal=ADMIN, mode=0o700),
        SetAccess(at=make.tick(), principal=ADMIN, path="/team", grants=grants),
        fields(setting, sharing=policy),
    )


@pytest.mark.parametrize("policy", [None, "modes", "explicit"])
def test_each_command_gives_the_readers_of_its_sharing_policy(applied, make, policy):
    connection = applied(
        FORMAT_7,
        *share(make, policy),
        *(make.put(f"/team/{name}", "alice") for name in ("chmod", "returning", "replaced")),
        make.put("/team/local", "alice", readers=Intent.LOCAL),
        make.put("/team/copy", "alice", readers=Intent.SOURCE),
        make.put("/team/replaced", "alice", readers=Intent.SOURCE),
        make.put("/team/returning", "alice", readers=Intent.LOCAL),
        make.make_directory("/team/directory", "alice", readers=Intent.LOCAL),
        replace(make.change("/team/chmod", "alice", mode=0o600), readers=Intent.LOCAL),
    )
    names = {"chmod", "local", "copy", "replaced", "directory"}
    private = {name for name in {*names, "returning"} if is_private(queries.get(connection, f"/team/{name}").mode)}
    assert private == (set() if policy == "explicit" else names)
    assert refused(connection) == []


@pytest.mark.parametrize("policy", ["modes", "explicit"])
def test_moves_and_grants_follow_their_sharing_policy(applied, make, policy):
    def move(source, destination, **options):
        return replace(make.move(source, destination, "bob", **options), readers=Intent.KEEP)

    connection = applied(
        FORMAT_7,
        *share(make, policy),
        make.make_directory("/own", "bob", mode=0o700),
        make.make_directory("/team/bobs", "bob", mode=0o700),
        *(make.put(f"/team/{name}", "alice") for name in ("hers", "document", "closed")),
        make.put("/team/new", "bob"),
        make.put("/team/secret", "bob", mode=0o600),
        replace(move("/team/hers", "/own/taken"), readers=Intent.PRIVATE),
        move("/team/hers", "/own/hers"),
        move("/team/new", "/team/document", overwrite=True),
        move("/team/closed", "/team/secret", overwrite=True),
        SetAccess(at=make.tick(), principal=BOB, path="/team/bobs", grants={"user:alice": Level.READ}),
    )
    is_modes = policy == "modes"
    assert (queries.get(connection, "/own/hers") is not None) == is_modes
    assert queries.get(connection, "/team/document").owner == ("bob" if is_modes else "alice")
    assert (queries.get(connection, "/team/closed") is None) == is_modes
    secret = queries.get(connection, "/team/secret")
    assert (is_private(secret.mode), secret.owner) == (True, "bob")
    assert queries.get(connection, "/own/taken") is None
    assert (not settings_of(queries.get(connection, "/team/bobs")).grants) == is_modes
    assert not any(settings_of(queries.get(connection, path)).granted_at for path in ("/team", "/team/bobs"))
    assert refused(connection) == []


def save_by_rename(make, user):
    yield make.put("/team/.tmp", user.user, principal=user)
    move = make.move("/team/.tmp", "/team/doc", principal=user, overwrite=True, readers=Intent.KEEP)
    yield replace(move, save_began=move.at)


def save_by_upload(make, user):
    yield make.remove("/team/doc", principal=user, is_save=True)
    yield make.put("/team/doc", principal=user, save_began=make.tick())


def save_with_backup(make, user):
    aside = make.move("/team/doc", "/team/aside", principal=user, readers=Intent.KEEP)
    yield replace(aside, save_began=aside.at)
    yield make.put("/team/doc", principal=user, save_began=make.tick())
    yield make.remove("/team/aside", principal=user, is_save=True)


@pytest.mark.parametrize("policy", ["modes", "explicit"])
@pytest.mark.parametrize(
    ("save", "user"),
    [(save_by_rename, BOB), (save_by_upload, BOB), (save_with_backup, BOB), (save_by_upload, ADMIN)],
)
def test_a_user_can_close_what_a_save_made_theirs(applied, make, policy, save, user):
    before = *share(make, policy), make.put("/team/doc", "alice"), *save(make, user)
    closing_upload = [make.put("/team/doc", principal=user, readers=Intent.PRIVATE)] if policy == "modes" else []
    connection = applied(FORMAT_7, *before, *closing_upload)
    file = queries.get(connection, "/team/doc")
    assert (file.owner, is_private(file.mode)) == ((user.user, True) if policy == "modes" else ("alice", False))
    assert refused(connection) == []


def share_with_history(make):
    keeping = SetDirectory(at=make.tick(), principal=ADMIN, path="/", history=HistoryPolicy(3600, overwrites=True))
    return *share(make, "modes"), keeping


def restoring(make, user, inode_id, retained_at):
    return Restore(
        at=make.tick(),
        principal=user,
        item=f"{HISTORY_PATH}/{version_of(inode_id, retained_at)}",
        path="/team/doc",
        inode_id=new_inode_id(make.now, make.token_bytes),
        parent_ids=(),
        overwrite=True,
    )


def indexed_items(connection):
    rows = connection.execute("SELECT key, value FROM records WHERE key LIKE ?", (BY_PATH.prefix + "%",))
    return {each.value.id: each.value for each in BY_PATH.decode(rows.fetchall())}


def test_an_upload_after_a_deletion_leaves_the_old_file_in_the_trash(applied, make):
    before = *share_with_history(make), make.put("/team/doc", "alice")
    item = indexed_items(applied(FORMAT_7, *before, *save_by_upload(make, BOB)))[before[-1].inode_id]
    assert retained_of(item).kind is Kind.DELETED


def test_an_upload_after_a_deletion_leaves_no_links_to_inherit(applied, make):
    before = *share_with_history(make), make.put("/team/x", "bob"), make.put("/team/doc", "alice")
    link = make.issue_link(replace(ROOT_INODE, path="/team/doc", id=before[-1].inode_id))
    replaced = *save_by_upload(make, BOB), make.move("/team/doc", "/team/away", "bob")
    move = make.move("/team/x", "/team/doc", "bob", readers=Intent.KEEP)
    connection = applied(FORMAT_7, *before, link, *replaced, replace(move, save_began=move.at))
    assert queries.get(connection, "/team/doc").id == before[-2].inode_id
    assert queries.get_link(connection, link.token_hash).inode_id == before[-1].inode_id


def test_an_administrators_save_ignores_an_earlier_deletion(applied, make):
    before = *share(make, "modes"), make.put("/team/doc", "alice")
    deleted = make.remove("/team/doc", principal=ADMIN, is_save=True)
    connection = applied(FORMAT_7, *before, deleted, make.put("/team/doc", "bob"), *save_by_rename(make, ADMIN))
    assert queries.get(connection, "/team/doc").owner == "bob"


def test_a_file_that_an_administrator_moves_to_a_deleted_name_keeps_its_owner(applied, make):
    before = *share(make, "modes"), make.put("/team/doc", "alice")
    deleted, new = make.remove("/team/doc", principal=ADMIN, is_save=True), make.put("/team/new", "bob")
    move = make.move("/team/new", "/team/doc", principal=ADMIN, readers=Intent.KEEP)
    moved = replace(move, save_began=move.at), make.change("/team/doc", "bob", mode=0o600)
    file = queries.get(applied(FORMAT_7, *before, deleted, new, *moved), "/team/doc")
    assert (file.owner, is_private(file.mode)) == ("bob", True)


def test_the_link_of_an_unrelated_file_does_not_serve_a_restored_version(applied, make):
    before = *share_with_history(make), make.put("/team/doc", "alice", mode=0o600)
    saved = [*save_by_rename(make, Principal("alice")), make.change("/team/doc", "alice", mode=0o644)]
    deleted, other = make.remove("/team/doc", principal=ADMIN, permanent=True), make.put("/team/doc", "bob")
    link = make.issue_link(replace(ROOT_INODE, path=other.path, id=other.inode_id), "bob")
    restore = restoring(make, Principal("alice"), before[-1].inode_id, saved[1].at)
    connection = applied(FORMAT_7, *before, *saved, deleted, other, link, restore)
    assert queries.get(connection, "/team/doc").blob == before[-1].blob
    assert queries.get_link(connection, link.token_hash).inode_id == other.inode_id


@pytest.mark.parametrize("user", [ADMIN, Principal("alice")])
def test_a_restored_private_version_closes_the_file_of_another_user(applied, make, user):
    before = *share_with_history(make), make.put("/team/doc", "alice", mode=0o600)
    opened = make.put("/team/doc", "alice"), make.change("/team/doc", "alice", mode=0o644)
    saved = list(save_by_rename(make, BOB))
    restore = restoring(make, user, opened[0].inode_id, opened[0].at)
    connection = applied(FORMAT_7, *before, *opened, *saved, restore)
    file = queries.get(connection, "/team/doc")
    assert (file.owner, is_private(file.mode), file.blob) == ("alice", True, before[-1].blob)
    replaced = queries.get_by_id(connection, saved[0].inode_id)
    assert replaced.owner == indexed_items(connection)[replaced.id].owner == "bob"
    assert refused(connection) == []


def test_only_an_administrator_has_changed_a_sharing_policy(applied, make):
    attempt = fields(SetDirectory(at=make.tick(), principal=BOB, path="/team"), sharing="explicit")
    connection = applied(FORMAT_7, *share(make), attempt, make.put("/team/doc", "alice", readers=Intent.LOCAL))
    assert is_private(queries.get(connection, "/team/doc").mode)


def test_a_move_inherits_nothing_from_a_file_that_its_user_cannot_write(applied, make):
    manager = SetAccess(at=make.tick(), principal=ADMIN, path="/team", grants={"user:bob": Level.MANAGE})
    files = make.put("/team/doc", "alice", mode=0o600), make.put("/team/new", "bob")
    move = make.move("/team/new", "/team/doc", "bob", overwrite=True, readers=Intent.KEEP)
    file = queries.get(applied(FORMAT_7, *share(make), manager, *files, move), "/team/doc")
    assert (file.id, file.owner, is_private(file.mode)) == (files[1].inode_id, "bob", False)


@pytest.mark.parametrize("owner", ["dora", "bob"])
def test_a_drives_move_over_a_file_makes_that_a_version(applied, make, owner):
    member = SetAccess(at=make.tick(), principal=ADMIN, path="/team", grants={"user:dora": Level.WRITE})
    files = make.put("/team/doc", "alice"), make.put("/team/new", owner)
    move = make.move("/team/new", "/team/doc", "bob", overwrite=True, readers=Intent.KEEP)
    connection = applied(FORMAT_7, *share_with_history(make), member, *files, replace(move, save_began=move.at))
    assert queries.get(connection, "/team/doc").owner == owner
    assert retained_of(indexed_items(connection)[files[0].inode_id]).kind is Kind.OVERWRITTEN


def test_a_private_save_keeps_the_versions_of_a_colleagues_file(applied, make):
    files = make.put("/team/doc", "alice"), make.put("/team/new", "bob", mode=0o600)
    move = make.move("/team/new", "/team/doc", "bob", overwrite=True, readers=Intent.KEEP)
    connection = applied(FORMAT_7, *share_with_history(make), *files, replace(move, save_began=move.at))
    assert retained_of(indexed_items(connection)[files[0].inode_id]).kind is Kind.OVERWRITTEN


def test_a_manager_has_restored_a_private_file_over_a_shared_one(applied, make):
    manager = SetAccess(at=make.tick(), principal=ADMIN, path="/team", grants={"user:bob": Level.MANAGE})
    private, deleted = make.put("/team/doc", "alice", mode=0o600), make.remove("/team/doc", "alice")
    shared = make.put("/team/doc", "bob")
    restore = restoring(make, BOB, private.inode_id, deleted.at)
    connection = applied(FORMAT_7, *share_with_history(make), manager, private, deleted, shared, restore)
    assert queries.get(connection, "/team/doc").id == private.inode_id


def test_the_content_of_a_refused_write_is_kept_for_administrators(applied, make):
    """In format 1, a private directory kept nobody out."""
    small, large = make.create("/d/small", "bob", **make.small(b"notes")), make.create("/d/large", "bob")
    closed = make.create("/d/f", "alice"), make.change("/d", "alice", mode=0o700)
    connection = applied(FORMAT_1, *closed, small, large, make.move("/d/small", "/moved", "bob"))
    (changes,) = refused(connection)
    assert (changes.count, changes.examples[0]) == (3, "create_file /d/small (PERMISSION_DENIED)")
    directory, *files = (queries.get(connection, changes.directory + name) for name in ("", "/4-small", "/5-large"))
    assert [(each.owner, is_private(each.mode)) for each in (directory, *files)] == [("root", True)] * 3
    assert [each.blob for each in files] == [small.blob, large.blob]
    assert queries.get_content(connection, small.blob.id) == b"notes"


@pytest.mark.parametrize("version", [FORMAT_1, FORMAT_7])
def test_a_refusal_that_the_old_version_gave_too_raises_no_alarm(applied, make, version):
    commands = [make.create("/f", "alice"), make.create("/f", "alice")]
    if version == FORMAT_7:
        commands += [make.remove("/missing", "alice"), make.put("/f", "bob")]
    assert refused(applied(version, *commands)) == []


def test_a_move_out_of_a_directory_that_is_now_hidden_is_reported(applied, make):
    before = make.create("/d/f", "alice"), make.create("/d/own", "bob"), make.change("/d", "alice", mode=0o700)
    (changes,) = refused(applied(FORMAT_1, *before, make.move("/d/own", "/moved", "bob")))
    assert changes.count == 1


@pytest.mark.parametrize(("version", "path"), [(FORMAT_3, "/own/d/f"), (FORMAT_7, "/d/f")])
def test_a_move_counts_against_its_user_only_if_it_did_then(applied, make, version, path):
    before = (
        make.create("/d/own", "bob"),
        make.create("/d/f", "alice"),
        make.make_directory("/own", "bob", mode=0o700),
    )
    move = fields(make.move("/d", "/own/d", "bob"))
    move["principal"]["quota"] = {"files": 1}
    connection = applied(version, *before, move)
    assert refused(connection) == []
    assert queries.get(connection, path) is not None


def test_a_link_that_was_used_stays_used(applied, make):
    file = make.create("/f")
    used, revoked = (make.issue_link(replace(ROOT_INODE, id=file.inode_id, path="/f")) for _ in range(2))
    uses = [
        {"command": "consume_link", "at": make.tick(), "token_hash": each.token_hash} for each in (used, revoked)
    ]
    revocation = RevokeLink(at=make.tick(), principal=revoked.principal, token_hash=revoked.token_hash)
    connection = applied(FORMAT_1, file, used, revoked, *uses, uses[0] | {"at": make.tick()}, revocation)
    link = queries.get_link(connection, used.token_hash)
    assert (link.used_at, link.terms.claims) == (uses[0]["at"], ())
    assert queries.get_link(connection, revoked.token_hash) is None


def test_a_save_of_an_editor_is_applied(applied, make):
    old = make.create("/f", mode=0o600)
    new = fields(make.put("/f", mode=0o600), succeeds=old.inode_id)
    connection = applied(FORMAT_3, old, make.move("/f", "/f~"), new)
    assert (queries.get(connection, "/f").id, queries.get(connection, "/f").mode) == (new["inode_id"], 0o600)


def test_a_salvage_reads_an_old_log(tmp_path):
    unpack_directories("format-7/plain", tmp_path)
    with closing(LogFile(tmp_path / "node-1", "node-1")) as log:
        steps = decode_steps(current_entries(log.open(secrets.token_bytes)))
    assert any(step.request is not None for step in steps)


def test_replication_tasks_become_goals(applied, make):
    task = {"target": {"kind": "s3"}, "by": "node-1"}
    postpone = {"command": "postpone_replication", "at": 1, "blob_id": "x", "due_at": 2}
    writes = make.create("/overwritten"), fields(make.put("/overwritten"), replicate=task)
    connection = applied(FORMAT_2, *writes, postpone, fields(make.create("/plain"), replicate=None))
    goals = [stored_of(queries.get(connection, path)).goal for path in ("/overwritten", "/plain")]
    assert [each.replica for each in goals] == [S3, None]


@pytest.fixture
def files(tmp_path):
    """The files of the first and the last node of a sample."""
    unpack_directories("format-7/plain", tmp_path)
    logs = [LogFile(tmp_path / name, name) for name in ("node-1", "node-3")]
    parts = {"new_parts": lambda: {LOCKS: LockTable()}, "keys": Keyring(), "failpoint": lambda _: None}
    yield [
        TakeoverFiles(log, log.open(secrets.token_bytes), token_bytes=secrets.token_bytes, **parts) for log in logs
    ]
    for log in logs:
        log.close()


def test_a_copy_is_durable_before_it_counts(files, tmp_path):
    first, last = files
    with DiskCalls(tmp_path) as preparing:
        copy = first.prepare()
    last.append(copy, first.read(copy, 0, copy.size))
    with DiskCalls(tmp_path) as completing:
        assert last.complete(copy) == copy
    for calls, node in ((preparing, "node-1"), (completing, "node-3")):
        assert calls.seen[-2:] == [("fsync", f"{node}/state/state-{copy.id}.sqlite3"), ("fsync", f"{node}/state")]


def test_a_download_that_differs_is_refused(files):
    first, last = files
    copy = first.prepare()
    last.append(copy, first.read(copy, 0, copy.size - 1) + b"\x01")
    with pytest.raises(StateUnusable, match="checksum"):
        last.complete(copy)


def test_a_damaged_copy_does_not_replace_the_old_state(files, tmp_path):
    first, _ = files
    copy, old = first.prepare(), current_state(tmp_path / "node-1")
    first.append(copy, b"damage")
    with pytest.raises(StateUnusable, match="checksum"):
        first.finish(msgspec.structs.replace(first.load_status(), copy=copy, chosen=copy.id))
    assert current_state(tmp_path / "node-1") == old
