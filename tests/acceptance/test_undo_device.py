"""Every front end records its credential, and a rollback can undo one of them."""

import asyncio
import json
from contextlib import closing
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from callfs.cli import main
from callfs.client import AsyncClient, Client, Device, NotFound
from tests.acceptance.test_permission_matrix import CHANGE_FILE, EVERYTHING, link, own_directory, succeeded
from tests.support.caller import Caller
from tests.support.daemon import Daemon
from tests.support.s3_api import s3_client, s3_settings
from tests.support.sftp import sftp_settings
from tests.support.tokens import key_id, sign, signing_key

KEEP = {"keep": 86_400, "overwrites": True}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("undo"), s3_settings(sftp_settings()))) as daemon:
        with Client(daemon.start().origin, daemon.keys["carol"]) as admin:
            admin.set_policy("/", history=KEEP)
        yield daemon


@pytest.fixture
def files(node):
    with Client(node.origin, node.keys["alice"]) as client:
        yield client


def now():
    return datetime.now(UTC)


def contents(client, path):
    return {
        each.path: client.read(each.path) for each in client.list(path, recursive=True) if not each.is_directory
    }


def test_rest_webdav_sftp_tus_and_websocket(node, files):
    key = files.create_key(label="laptop")
    operations = CHANGE_FILE | {name: EVERYTHING[name] for name in ("DELETE", "WebDAV DELETE", "SFTP remove")}
    for number in range(len(operations)):
        files.write(f"/all/{number}", b"original")
    before, to = contents(files, "/all"), now()
    device = Device(user="alice", kind="key", key_id=key.id, label="laptop")
    with closing(Caller(node, "alice", key.key)) as laptop:
        for number, (name, operation) in enumerate(operations.items()):
            assert succeeded(operation(laptop, f"/all/{number}", own_directory(laptop, f"/all/own{number}"))), name
            [item] = files.history(f"/all/{number}")
            assert (item.device, item.written_by) == (device, Device(user="alice", kind="config")), name
        assert succeeded(link("upload", "PUT", "/guest")(laptop, "/all", ""))
    assert [each.device for each in files.device_activity("/all", to)] == [
        device,
        Device(user="alice", kind="link"),
    ]
    assert files.rollback("/all", to, key_id=key.id, trash_new=True).is_complete
    assert contents(files, "/all") == before | {"/all/guest": b"x"}


def test_s3_and_tokens(node, files):
    for name in ("put", "copy", "parts", "pruned/deleted", "token"):
        files.write(f"/bucket/{name}", name.encode())
    before, to, key = contents(files, "/bucket"), now(), files.create_key(s3=True)
    with closing(s3_client(node, (key.access_key_id, key.key))) as s3:
        s3.put_object(Bucket="bucket", Key="put", Body=b"junk")
        s3.copy_object(Bucket="bucket", Key="copy", CopySource="bucket/put")
        s3.delete_object(Bucket="bucket", Key="pruned/deleted")
        upload = {"Bucket": "bucket", "Key": "parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"junk")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    with closing(node.client("alice")) as alice, closing(node.client(None)) as guest:
        signer = signing_key(alice)
        assert succeeded(guest.request("PUT", f"/t/{sign(signer, '/bucket/')}/v1/files/bucket/token", b"junk"))

    async def undo():
        async with AsyncClient(node.origin, node.keys["alice"]) as client:
            found = await client.device_activity("/bucket", to)
            assert [(each.device.key_id, each.changes) for each in found] == [(key.id, 4), (key_id(signer), 1)]
            return [len((await client.rollback("/bucket", to, key_id=each.device.key_id)).steps) for each in found]

    assert asyncio.run(undo()) == [4, 1]
    assert contents(files, "/bucket") == before


@pytest.fixture
def command(node, tmp_path):
    def run(*arguments, status=0, user="alice", answer=None):
        environment = {
            "CALLFS_CLIENT_URL": node.origin,
            "CALLFS_CLIENT_KEY": node.keys[user],
            "XDG_CONFIG_HOME": str(tmp_path),
        }
        ran = CliRunner().invoke(main, arguments, answer, env=environment, catch_exceptions=False)
        assert ran.exit_code == status, ran.output
        return ran

    return run


def test_a_time_that_is_too_early_gets_a_remark(node, files, command):
    key, early = files.create_key(), now()
    with Client(node.origin, key.key) as laptop:
        laptop.write("/early/photo", b"good")
        right = now()
        laptop.write("/early/photo", b"junk")
    undo = ["rollback", "/early", "--key", key.id, "--trash-new", "--to"]
    assert "created 1 file after that time and later overwrote" in command(*undo, early.isoformat()).stderr
    assert command(*undo, right.isoformat()).stderr == ""
    assert files.read("/early/photo") == b"good"


def test_the_command_line_in_a_full_directory(node, files, command):
    def run(*arguments, status=0):
        return command(*arguments, status=status).stdout.splitlines()

    for name in "ab":
        files.write(f"/cli/{name}", bytes(100))
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_policy("/cli", quota={"bytes": 150})
    key, undo = files.create_key(label="<old> laptop"), ["rollback", "/cli", "--to", now().isoformat()]
    with Client(node.origin, key.key) as laptop:
        laptop.remove("/cli/a")
        laptop.write("/cli/b", b"junk")
        laptop.write("/cli/a.locked", bytes(100))
    files.write("/cli/b", b"edit")
    files.revoke_key(key.id)
    assert run("trash", "ls", "/cli")[0].split() == ["VERSION", "KIND", "WHEN", "BY", "EXPIRES", "SIZE", "PATH"]
    assert run("trash", "ls", "/cli", "--devices")[1].endswith(f"{key.id}  <old> laptop (ended)  /cli/a")
    assert json.loads(run("versions", "/cli/b", "--json")[0])["written_by"]["label"] == "<old> laptop"
    assert run(*undo, "--list-devices")[1].split()[:3] == [key.id, "alice", "3"]
    for wrong in (undo[:2], [*undo, "--trash-new"], [*undo, "--list-devices", "--user", "alice"]):
        run(*wrong, status=2)
    plan = [json.loads(line) for line in run(*undo, "--key", key.id, "--trash-new", "--dry-run", "--json")]
    assert [each["action"] for each in plan] == ["restore", "trash", "keep", "summary"]
    assert run(*undo, "--key", key.id, "--trash-new") == [
        "keep     /cli/b (alice changed it later)",
        "1 file restored, 1 new file moved to the trash, 1 later change kept, 0 newer files left in place.",
    ]


def test_emptying_spares_what_may_be_the_last_good_copy(node, files, command):
    key = files.create_key()
    files.write("/last/original", b"original")
    early = now()
    with Client(node.origin, key.key) as laptop:
        laptop.write("/last/photo", b"good")
        laptop.write("/last/photo", b"junk")
        late = now()
        laptop.write("/last/photo", b"more junk")
        files.rollback("/last", late, key_id=key.id)
        laptop.write("/last/renamed", b"original")
        laptop.remove("/last/original")
    command("trash", "empty", "/last/original", "--yes", user="carol")
    files.rollback("/last", early, key_id=key.id, trash_new=True)
    command(
        "trash", "empty", "/last", "--key", key.id, "--since", early.isoformat(), "--yes", user="carol", status=1
    )
    assert sorted(item.entry.name for item in files.history("/last", recursive=True)) == [
        "photo",
        "photo",
        "renamed",
    ]


def test_emptying_only_what_a_key_wrote(node, files, command):
    def history():
        return sorted((item.entry.name, item.entry.size) for item in files.history("/junk", recursive=True))

    key = files.create_key()
    with Client(node.origin, key.key) as laptop:
        for size in (1, 2):
            laptop.write("/junk/photo", bytes(size))
        since = now().isoformat()
        for size in (3, 4):
            files.write("/junk/shared", bytes(size))
        laptop.write("/junk/late", bytes(5))
        for name in ("photo", "photo", "shared", "late", "gone", "tree/file"):
            laptop.write(f"/junk/{name}", bytes(100))
        laptop.move("/junk/photo", "/junk/photo.locked")
        for name in ("shared", "gone", "tree"):
            laptop.remove(f"/junk/{name}", recursive=True)
    empty = ["trash", "empty", "/junk", "--key", key.id, "--since", since]
    for wrong in (empty[:5], empty[:3] + empty[5:], [*empty, "--version", "1"]):
        command(*wrong, "--yes", status=2)
    refusal = command(*empty, "--yes", status=1).stderr
    command(*refusal.partition("first run: callfs ")[2].split())
    before = history()
    asked = command(*empty, user="carol", answer="n", status=1).stderr
    for text in ("4 items (400 B)", "keeping 1 version", "keeping 1 directory", "remain of 1 deleted file"):
        assert text in asked
    assert history() == before
    assert command(*empty, "--yes", user="carol", status=1).stdout == "Permanently deleted 4 items.\n"
    assert command(*empty, user="carol", status=1).stdout == "Permanently deleted 0 items.\n"
    assert history() == [("late", 5), ("photo", 1), ("shared", 3), ("tree", 0)]
    assert (files.read("/junk/photo"), files.read("/junk/shared")) == (bytes(2), bytes(4))


@pytest.mark.parametrize("is_limited", [False, True])
def test_emptying_after_the_key_has_rolled_itself_back(node, command, is_limited):
    top = f"/self-{is_limited}"
    with Client(node.origin, node.keys["carol"]) as admin:
        key = admin.create_key()
        with Client(node.origin, key.key) as laptop:
            laptop.write(f"{top}/photo", b"original")
            since = now()
            for name in ("new", "renamed"):
                laptop.write(f"{top}/{name}", b"good")
            admin.move(f"{top}/renamed", f"{top}/moved")
            for name in ("photo", "photo", "new", "moved"):
                laptop.write(f"{top}/{name}", b"junk")
            if is_limited:
                laptop.move(f"{top}/photo", f"{top}/photo.locked")
            laptop.rollback(top, since, key_id=key.id if is_limited else None)
        empty = ["trash", "empty", top, "--key", key.id, "--since", since.isoformat(), "--yes"]
        result = command(*empty, user="carol", status=1)
        assert result.stdout == "Permanently deleted 2 items.\n"
        assert admin.read(f"{top}/photo") == b"original"
        assert "'callfs trash empty FILE --version ID'" in result.stderr
        for path in (f"{top}/new", f"{top}/moved"):
            assert f"{path}: keeping 1 version" in result.stderr
            [item] = admin.history(path)
            command("trash", "empty", path, "--version", item.version, "--yes", user="carol")
        command(*empty, user="carol")


def test_emptying_spares_the_versions_in_a_directory_that_another_key_has_deleted(node, command):
    with Client(node.origin, node.keys["carol"]) as admin:
        key = admin.create_key()
        admin.write("/gone/d/f", b"original")
        since = now()
        with Client(node.origin, key.key) as laptop:
            for content in (b"good", b"junk"):
                laptop.write("/gone/d/f", content)
        admin.remove("/gone/d", recursive=True)
        before = len(list(admin.history("/gone", recursive=True)))
        empty = ["trash", "empty", "/gone", "--key", key.id, "--since", since.isoformat(), "--yes"]
        command(*empty, user="carol", status=1)
        assert len(list(admin.history("/gone", recursive=True))) == before


def test_emptying_says_how_much_it_deletes(files, command):
    for name in ("file", "file", "tree/a", "tree/b"):
        files.write(f"/amount/{name}", bytes(100))
    files.remove("/amount/tree", recursive=True)
    files.remove("/amount/file")
    for path, amount in (("/amount", "4 files, 400 B"), ("/amount/file", "2 items, 200 B")):
        assert f"{path} ({amount})?" in command("trash", "empty", path, user="carol", answer="n", status=1).stderr


@pytest.mark.parametrize("option", ["--key", "--user"])
def test_the_advice_for_an_unknown_device_can_be_run(files, command, option):
    files.write("/advice/f", b"")
    error = command("rollback", "/", "--to", "1h", option, "nobody", status=3).stderr
    assert "alice" in command(*error.split("'")[1].split()[1:]).stdout


def test_a_wrong_limit_never_means_everybody(node, files):
    files.write("/wrong/f", b"old")
    to = now()
    files.write("/wrong/f", b"new")
    for limit in ({"user": ""}, {"key_id": ""}, {"user": "nobody"}, {"key_id": "0" * 16}):
        with pytest.raises(NotFound):
            files.rollback("/wrong", to, **limit)
    with pytest.raises(TypeError):
        files.rollback("/wrong", to, key_id=7)
    with closing(node.client("alice")) as alice:
        for query in ("trash_new=true", "user=alice&renames=false"):
            assert alice.request("POST", f"/v1/rollback/wrong?to=2001-01-01&{query}", b"").status == 400
    assert files.read("/wrong/f") == b"new"
