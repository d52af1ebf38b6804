"""
Nodes serve everything that the releases since 0.3.0 stored, exported or backed up, on every metadata store.

``tests/releases`` describes the data. The tests of a class share their nodes, so each changes only its own paths.
"""

import base64
import hmac
import io
import json
import os
import queue
import sqlite3
import threading
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import msgspec
import paramiko
import pyotp
import pytest
from cryptography.cobblestone import Cobblestone256Decryptor
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from PIL import Image

from callfs.backends.s3.labels import parse_label
from callfs.cli.setup import recovery_file
from callfs.client import (
    AuthenticationFailed,
    Client,
    ContentChanged,
    CursorExpired,
    FileNotFound,
    PermissionDenied,
    QuotaExceeded,
)
from callfs.encryption.key_file import load_keyring
from callfs.jobs.health import bucket_hold
from callfs.jobs.rewinds import witness
from callfs.metadata.file_digests import known_sha256
from callfs.model import Inode
from callfs.offline.saved_settings import read_recovery_key, read_settings
from callfs.storage.content.stored_crc import crc_of, matches_crc
from tests.acceptance.conftest import shown_on_failure
from tests.releases.installation import STORES, Installation, adopt_laptop, archives, run, sha256
from tests.support import sftp, tokens, tus
from tests.support.daemon import callfs
from tests.support.following import Following, local_snapshot, log_in, remote_snapshot, without_attributes
from tests.support.releases import REVISIONS
from tests.support.s3_api import refused, s3_client
from tests.support.waiting import eventually

NEWEST = max(archive.number for archive in archives(3))
PREVIOUS = int(list(REVISIONS)[-1].split(".")[1])
"""The format of the previous release. It is the newest one, except while a release is being made."""

FALSE_ALARM = "survive 1 needs 2 zones and the cluster has 1; the target is 0 until you add nodes"
"""Release 0.3.0 gave this warning on every single node, although nobody had chosen the policy."""


def formats(since, stores, later=(), in_ci=()):
    """
    Parametrize a test with the archives of a format and all later ones. Only SQLite is in the core tier.

    :param later: the variants that run one tier later: SQLite in the system tier, and the others in the full tier.
    :param in_ci: the stores on which CI still checks the oldest format and the previous one, in the system tier and
        in one variant.
    """
    cases = []
    for archive in archives(since):
        if archive.store in stores:
            marks = {"sqlite": [], "raft": ["slow"]}.get(archive.store, [archive.store])
            if archive.number < NEWEST:
                is_in_ci = (
                    archive.store in in_ci and archive.variant != "plain" and archive.number in (since, NEWEST - 1)
                )
                marks.append("slow" if is_in_ci else "full")
            elif archive.variant in later:
                marks.append("full" if marks else "slow")
            cases.append(
                pytest.param(archive, id=str(archive), marks=[getattr(pytest.mark, each) for each in marks])
            )
    assert cases, f"tests/data has no format {since}"
    return pytest.mark.parametrize("archive", cases, scope="class")


IN_CI = {
    *((PREVIOUS, store, True, "store") for store in STORES),
    (NEWEST, "sqlite", False, "store"),
    (NEWEST, "sqlite", True, "export"),
    (NEWEST, "sqlite", True, "backup"),
    (3, "raft", False, "store"),
    (4, "sqlite", True, "backup"),
    *((number, "sqlite", True, "store") for number in range(5, NEWEST + 1)),
}
"""
The combinations of format, store, encryption and origin that CI runs.

They have the upgrades in place from the previous release, where each store has its own migration, and the newest
export and backup. Each other format keeps at least one.
"""


def installations(since, until=NEWEST):
    """Parametrize a class with the archives of a range of formats. The core tier has the newest on SQLite."""

    def case(archive, origin):
        marks = [archive.store] if archive.store in ("postgres", "redis") else []
        if (archive.number, archive.store, archive.is_encrypted, origin) not in IN_CI:
            marks.append("full")
        elif (archive.number, archive.store, origin) != (NEWEST, "sqlite", "store"):
            marks.append("slow")
        return pytest.param(archive, id=str(archive), marks=[getattr(pytest.mark, each) for each in marks])

    def parametrize(cls):
        cases = [case(archive, cls.origin) for archive in archives(since) if archive.number <= until]
        assert cases, f"tests/data has no format {since}"
        return pytest.mark.parametrize("archive", cases, scope="class")(cls)

    return parametrize


def differences(before, now, where=""):
    """Yield the differences between two JSON values. Added fields are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key, value in before.items():
            if key == "overwrites" and value == {"value": False, "source": None}:
                value = {"value": True, "source": "/"}  # the upgrade has given the root its default
            if key == "warnings":  # backups now include what has moved to S3
                value = [each for each in value if "drop out of default backups" not in each]
            # The first is the node that responds. The others are gone.
            if key not in ("instance_id", "sharing", "restrict_new_users"):
                yield from differences(value, now.get(key, "<missing>"), f"{where} {key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        for index, pair in enumerate(zip(before, now, strict=True)):
            yield from differences(*pair, f"{where}[{index}]")
    elif before != now and (before, now) != ([FALSE_ALARM], []):
        yield f"{where}: was {before!r}, is {now!r}"


@pytest.fixture(scope="class")
def installation(request, archive, tmp_path_factory):
    with Installation(tmp_path_factory.mktemp("released"), archive, request.cls.origin) as installation:
        installation.prepare()
        installation.start()
        installation.read_everything()
        yield installation


@pytest.fixture
def old(installation, request):
    for node in installation.nodes:
        shown_on_failure(request, node)
    return installation


class Preserved:
    """The promises that hold for stores, exports and backups."""

    def test_content(self, old):
        late = {} if self.origin == "backup" else {"/late/queued.bin": sha256(b"queued" * 20)}
        assert old.files == old.saved["files"] | late

    def test_rest_responses(self, old):
        """Entries, tags, accounts, keys, links, grants, policies, usage and history are the same."""
        for responses in old.rest:
            assert list(differences(old.saved["rest"], responses)) == []

    def test_s3_responses(self, old):
        """Bucket settings, entity tags, checksums, versions, locks and parts are the same."""
        assert list(differences(old.saved["s3"], old.s3_responses)) == []

    def test_headers_and_properties(self, old):
        alice = old.http("alice")
        assert alice.head("/docs/inline.txt")["Cache-Control"] == "max-age=60"
        assert b">green<" in alice.request("PROPFIND", "/dav/docs/blob.bin", None, {"Depth": "0"}).body

    def test_replicas_and_shards(self, old):
        """Every copy and shard that the metadata lists is intact."""
        assert disks_with(old, b"/docs/blob.bin" * 20) == min(2, len(old.nodes))
        manifest = old.http("alice").get("/docs/shards.bin", "manifest=true").json()
        assert len(manifest["shards"]) == 3
        for index, shard in enumerate(manifest["shards"]):
            response = old.http("alice").request("GET", f"/v1/shards/docs/shards.bin/{index}")
            assert sha256(response.body) == shard["checksum"]

    def test_keys(self, old):
        users = {"dana": "dana", "frank": "frank", "rotated": "frank", "configured": "alice"}
        assert {name: old.client(name).me().user for name in users} == users
        for name in ("revoked", "disabled", "removed"):
            with pytest.raises(AuthenticationFailed):
                old.client(name).me()

    def test_a_superseded_key_ends_a_week_after_the_upgrade(self, old):
        stored_keys = old.client("rotated").keys()
        (first,) = (each for each in stored_keys if each.previous_expires_at is not None)
        assert timedelta(days=6) < first.previous_expires_at - datetime.now(UTC) <= timedelta(days=7)

    def test_limited_key(self, old):
        limited = old.client("read")
        assert limited.read("/team/plan.txt") == b"/team/plan.txt"
        with pytest.raises(PermissionDenied):
            limited.write("/team/refused", b"")
        with pytest.raises(PermissionDenied):
            limited.read("/docs/inline.txt")

    def test_s3_key(self, old):
        with closing(s3_client(old.node, tuple(old.saved["s3_key"]))) as s3:
            assert s3.get_object(Bucket="team", Key="plan.txt")["Body"].read() == b"/team/plan.txt"
            with refused(403, "AccessDenied"):
                s3.put_object(Bucket="team", Key="refused")

    def test_password(self, old):
        body = json.dumps({"user": "dana", "password": old.saved["password"]}).encode()
        response = old.http(None).request("POST", "/v1/login", body, {"Content-Type": "application/json"})
        assert response.json()["user"] == "dana"

    def test_grants(self, old):
        assert old.client("bob").write("/team/by-a-member", b"").created
        assert old.client("erin").read("/team/plan.txt") == b"/team/plan.txt"
        assert old.http(None).request("GET", "/public/site/index.txt").body == b"/site/index.txt"
        for user, path in (("erin", "/team/refused"), ("bob", "/site/refused")):
            with pytest.raises(PermissionDenied):
                old.client(user).write(path, b"")
        assert old.http("bob").get("/docs/private.txt").status == 403
        for user, path in (("erin", "/docs/inline.txt"), ("bob", "/home/erin/a")):
            with pytest.raises(FileNotFound):
                old.client(user).read(path)

    def test_quotas(self, old):
        """The directory and the user have each used 600 of 1,000 bytes."""
        for user, path in (("alice", "/limited/b"), ("erin", "/home/erin/b")):
            with pytest.raises(QuotaExceeded):
                old.client(user).write(path, bytes(401))
            assert old.client(user).write(path, bytes(400)).created

    def test_trash(self, old):
        alice = old.client("alice")
        alice.restore("/history/file.txt")
        alice.restore("/history/tree")
        for path in ("/history/file.txt", "/history/tree/inline.txt"):
            assert alice.read(path) == path.encode()
        assert alice.read("/history/tree/deep/blob.bin") == b"blob" * 100
        assert alice.read("/history/tree/shards.bin") == b"shards" * 2000

    def test_history(self, old):
        for path, contents in {
            "/history/draft.txt": [b"second" * 20, b"first"],
            "/history/replaced.txt": [b"/history/replaced.txt"],
        }.items():
            versions = [item.version for item in old.admin.history(path)]
            assert [old.admin.read(path, version=version) for version in versions] == contents
            old.admin.restore(path, versions[-1], overwrite=True)
            assert old.admin.read(path) == contents[-1]

    def test_firm_history(self, old):
        result = old.admin.purge("/firm", recursive=True)
        assert (result.purged, result.protected) == (0, 1)

    def test_webdav_lock(self, old):
        alice, token = old.http("alice"), {"Lock-Token": old.saved["lock_token"]}
        assert alice.put("/docs/locked/file.txt").status == 423
        assert alice.request("UNLOCK", "/dav/docs/locked", None, token).status == 204
        assert alice.put("/docs/locked/file.txt").status == 200

    def test_links(self, old):
        request = old.http(None).request
        links = {name: f"/download/{token}" for name, token in old.saved["links"].items()}
        assert [request("GET", links["twice"]).status for _ in range(2)] == [200, 410]
        assert request("GET", links["password"]).status == 403
        form = f"password={old.saved['password']}".encode(), {"Content-Type": "application/x-www-form-urlencoded"}
        assert request("POST", links["password"], *form).body == b"/docs/blob.bin" * 20
        assert request("GET", links["directory"] + "/file.bin").body == b"/docs/moved/file.bin" * 10
        assert request("PUT", links["upload"] + "/new", b"new").status == 201
        assert old.admin.read("/inbox/new") == b"new"

    def test_webhook(self, old):
        (hook,), saved = old.admin.webhooks(), old.saved["webhook"]
        assert (hook.id, hook.url, hook.path) == (saved["id"], saved["url"], "/inbox")

    def test_s3_versions(self, old):
        versions = old.saved["versions"]
        for version, content in (("null", b"before versioning"), (versions["noncurrent"], b"noncurrent" * 20)):
            assert old.s3.get_object(Bucket="versioned", Key="object", VersionId=version)["Body"].read() == content
        old.s3.delete_object(Bucket="versioned", Key="deleted", VersionId=versions["marker"])
        assert old.admin.read("/versioned/deleted") == b"behind a marker"

    def test_object_locks(self, old):
        compliance, governance, hold = (
            {"Bucket": "vault", "Key": key, "VersionId": old.saved["versions"][key]}
            for key in ("compliance", "governance", "hold")
        )
        for version, bypass in ((compliance, True), (governance, False), (hold, True)):
            with refused(403, "AccessDenied"):
                old.s3.delete_object(**version, BypassGovernanceRetention=bypass)
        old.s3.delete_object(**governance, BypassGovernanceRetention=True)
        old.s3.put_object_legal_hold(**hold, LegalHold={"Status": "OFF"})
        old.s3.delete_object(**hold)

    def test_multipart_upload(self, old):
        old.s3.complete_multipart_upload(**old.saved["multipart"], MultipartUpload={"Parts": [old.saved["part"]]})
        response = old.s3.get_object(Bucket="plain", Key="unfinished")
        assert (response["Body"].read(), response["Metadata"]) == (b"last part" * 20, {"sent": "in parts"})

    def test_change_cursor(self, old):
        """A cursor continues in its own store, and expires in any other."""
        old.admin.write("/feed", b"")
        if self.origin == "store":
            changes = old.admin.changes("/feed", old.saved["cursor"], wait_seconds=10).changes
            assert [change.kind for change in changes] == ["created"]
        else:
            with pytest.raises(CursorExpired):
                old.admin.changes("/feed", old.saved["cursor"])


class PreservedWithDisks(Preserved):
    """The promises that need the original data directories."""

    def test_tus_upload(self, old):
        alice = old.http("alice")
        assert tus.offset_of(alice, old.saved["tus"]) == 200
        assert tus.add(alice, old.saved["tus"], 200, b"b" * 300).status == 204
        assert alice.content("/docs/resumed.bin") == b"a" * 200 + b"b" * 300

    def test_missing_replica(self, old):
        """The node that was down during a write gets its copy."""
        eventually(lambda: disks_with(old, b"queued" * 20) == len(old.nodes), within_seconds=60, what="the replica")


def plaintext(old, blob):
    """Return the content of a blob's file, which is decrypted as the manual describes."""
    if blob.name[0] == "0":
        return blob.read_bytes()
    lines = (old.released / "encryption.keys").read_text().splitlines()
    (secret,) = (line.split()[1] for line in lines if line.startswith(f"{blob.name[0]} "))
    key = HKDFExpand(SHA256(), 32, b"callfs message key").derive(bytes.fromhex(secret))
    decryptor = Cobblestone256Decryptor(key, f"callfs blob {blob.name}".encode())
    return decryptor.update(blob.read_bytes()) + decryptor.finalize()


def disks_with(old, content, key=""):
    """Count the nodes that have a blob with this content, optionally under the key with this digit."""

    def matches(blob):
        try:
            return blob.name.startswith(key) and plaintext(old, blob) == content
        except FileNotFoundError:  # The node is collecting the release's garbage.
            return False

    return sum(any(map(matches, node.blobs())) for node in old.nodes)


class PreservedInPlace(PreservedWithDisks):
    """The promises that need the original metadata store."""

    origin = "store"

    def test_session(self, old):
        assert old.client("session").me().user == "dana"


@pytest.fixture
def logged_in(old, tmp_path, monkeypatch):
    """Save alice's login as ``main``, and keep the state of local syncs in ``tmp_path``."""
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    log_in(os.environ, main=(old.node.origin, old.node.keys["alice"]))


class PreservedSinceFormat4(Preserved):
    """The promises for the data that 0.4.0 introduced."""

    def test_history_across_renames(self, old):
        bob, path = old.client("bob"), "/renames/final/report.txt"
        versions = [item.version for item in bob.history(path)]
        contents = [b"before the save", b"before the move" * 10, b"before the rename"]
        assert [bob.read(path, version=version) for version in versions] == contents
        bob.restore(path, versions[-1], overwrite=True)
        assert bob.read(path) == b"before the rename"

    def test_private_history(self, old):
        """The version of a file that was later renamed and made private stays private."""
        (item,) = old.client("alice").history("/renames/closed.txt")
        for path in ("/renames/open.txt", "/renames/closed.txt"):
            assert old.client("alice").read(path, version=item.version) == b"once readable"
            with pytest.raises((FileNotFound, PermissionDenied)):
                old.client("bob").read(path, version=item.version)

    def test_rollback_of_a_rename(self, old):
        before = datetime.fromisoformat(old.saved["before_damage"])
        assert old.admin.rollback("/renames/undo", before, renames=True).is_complete
        files = {entry.path: old.admin.read(entry.path) for entry in old.admin.list("/renames/undo")}
        assert files == {"/renames/undo/file.txt": b"before the damage"}

    def test_early_purge(self, old):
        assert [loss.size for loss in old.admin.losses("/home/judy/purged.bin")] == [90]

    def test_ssh_key(self, old):
        """The key signs in with its level, and the server has the host key that clients know."""
        key = paramiko.Ed25519Key.from_private_key(io.StringIO(old.saved["ssh"]["private_key"]))
        with closing(sftp.connect(old.node, "dana", key)) as dana:
            known = [line.split()[1] for line in old.saved["ssh"]["host_keys"]]
            assert dana.transport.get_remote_server_key().get_base64() in known
            assert dana.read_file("/team/plan.txt") == b"/team/plan.txt"
            with pytest.raises(PermissionError):
                dana.mkdir("/team/refused")

    def test_second_factor(self, old):
        assert old.admin.login_of("grace").has_second_factor
        code = pyotp.TOTP(old.saved["second_factor"]["secret"]).now()
        with Client(old.node.origin, old.admin.sign_in("grace", old.saved["password"], code=code)) as grace:
            assert grace.me().user == "grace"

    def test_invitations(self, old):
        def post(route, user, **body):
            body["token"] = old.saved["invitations"][user].rpartition("token=")[2]
            return old.http(None).request("POST", f"/v1/login/{route}", json.dumps(body).encode()).status

        assert post("invitation/accept", "ivan", password="a new password") == 201
        assert old.admin.login_of("ivan").has_password
        assert [post("invitation", user) for user in ("heidi", "ivan")] == [200, 401]

    def test_link_address(self, old):
        alice = old.client("alice")
        (link,) = alice.links(path="/inbox")
        assert old.saved["links"]["upload"] in alice.link_address(link.id)

    def test_public_buckets(self, old):
        with closing(s3_client(old.node, None)) as anyone:
            for bucket in ("by-policy", "by-acl"):
                assert (
                    anyone.get_object(Bucket=bucket, Key="open/object")["Body"].read()
                    == f"/{bucket}/open/object".encode()
                )
            for bucket, directory in (("by-policy", "closed"), ("by-acl", "closed"), ("by-acl", "moved")):
                with refused(403, "AccessDenied"):
                    anyone.get_object(Bucket=bucket, Key=f"{directory}/object")
            assert anyone.list_objects_v2(Bucket="by-acl", Prefix="closed/")["KeyCount"] == 1
            with refused(403, "AccessDenied"):
                anyone.list_objects_v2(Bucket="by-policy")

    def test_right_to_publish(self, old):
        with closing(s3_client(old.node, "bob")) as bob:
            bob.put_object(Bucket="by-acl", Key="new", Body=b"new", ACL="public-read")
        assert old.http(None).request("GET", "/public/by-acl/new").body == b"new"
        with refused(403, "AccessDenied"):
            old.s3.put_object_acl(Bucket="blocked", Key="open/object", ACL="public-read")

    def test_content_in_the_bucket(self, old):
        old.admin.restore("/remote/deleted.bin")
        for path, content in (
            ("/remote/file.bin", b"/remote/file.bin" * 20),
            ("/remote/deleted.bin", b"old object" * 20),
        ):
            response = old.http("alice").get(path)
            assert (response["X-CallFS-Backend"], response.body) == ("s3", content)

    def test_active_key(self, old):
        """New content is encrypted with the key that the release enabled last, if there is one."""
        content = b"written today" * 100
        old.admin.write("/today.bin", content)
        assert disks_with(old, content, key="2" if old.archive.is_encrypted else "0") >= 1


class SyncSourceRestored:
    """The promise for a sync whose source has a new change feed."""

    @pytest.mark.usefixtures("logged_in")
    def test_sync_protects_its_target(self, old):
        assert old.client("alice").sync_state("/sync/target").cursor == old.saved["sync"]["cursor"]
        with pytest.raises(ContentChanged, match="restored or migrated"):
            Following("main:/sync/source", "main:/sync/target")


@installations(since=3, until=3)
class TestFormat3Store(PreservedInPlace):
    pass


@installations(since=3, until=3)
class TestFormat3Export(PreservedWithDisks):
    origin = "export"


@installations(since=3, until=3)
class TestFormat3Backup(Preserved):
    origin = "backup"


class PreservedInPlaceSinceFormat4(PreservedSinceFormat4, PreservedInPlace):
    """The promises for the data that 0.4.0 introduced, and that only the original store has."""

    def test_other_sessions(self, old):
        assert [old.client(name).me().user for name in ("long_session", "root_session")] == ["grace", "keeper"]

    def test_recovery_code(self, old):
        old.admin.sign_in("grace", old.saved["password"], code=old.saved["second_factor"]["unused_code"])
        assert old.admin.login_of("grace").recovery_codes_left == 8  # The release used one of the ten.

    def test_last_backup(self, old):
        assert old.admin.status()["last_backup_at"] is not None

    def test_thumbnail(self, old):
        response = old.http("alice", old.nodes[0]).get("/docs/picture.png", "thumbnail=160")
        assert Image.open(io.BytesIO(response.body)).size == (160, 100)

    @pytest.mark.usefixtures("logged_in")
    def test_sync_resumes(self, old):
        """The sync repeats a move, which it can learn only from the feed after its saved position."""
        alice = old.client("alice")
        # A sync starts anew if its source has another address.
        state = replace(alice.sync_state("/sync/target"), source=f"{old.node.origin}/sync/source")
        alice.save_sync_state("/sync/target", state)
        with closing(Following("main:/sync/source", "main:/sync/target")) as sync:
            assert sync.catch_up() == ["copy added.txt", "rename new-name.txt"]
        assert remote_snapshot(alice, "/sync/target") == remote_snapshot(alice, "/sync/source")

    @pytest.mark.usefixtures("logged_in")
    def test_local_sync_resumes(self, old, tmp_path):
        (target := tmp_path / "copy").mkdir()
        old.admin.download("/sync/source/new-name.txt", target / "old-name.txt")
        state = tmp_path / f"callfs/sync/{sha256(bytes(target))[:32]}.json"
        state.parent.mkdir()
        state.write_text(json.dumps(old.saved["sync"]["local"] | {"source": f"{old.node.origin}/sync/source"}))
        with closing(Following("main:/sync/source", str(target))) as sync:
            assert "rename new-name.txt" in sync.catch_up()
        assert local_snapshot(target) == without_attributes(remote_snapshot(old.admin, "/sync/source"))


@installations(since=4, until=4)
class TestFormat4Store(PreservedInPlaceSinceFormat4):
    pass


@installations(since=4, until=4)
class TestFormat4Export(PreservedSinceFormat4, PreservedWithDisks, SyncSourceRestored):
    origin = "export"


@installations(since=4, until=4)
class TestFormat4Backup(PreservedSinceFormat4, SyncSourceRestored):
    origin = "backup"


class PreservedSinceFormat5(PreservedSinceFormat4):
    """The promises for the data that 0.5.0 introduced."""

    def test_display_name(self, old):
        assert old.admin.display_names() == {"zoe": "Zoë Müller"}

    def test_device_key(self, old):
        assert old.client("device").write("/home/zoe/photo.jpg", b"photo").created
        with pytest.raises((FileNotFound, PermissionDenied)):
            old.client("device").read("/explicit/open.txt")

    def test_a_stored_sharing_policy_has_no_effect(self, old):
        for directory in ("/explicit", "/explicit/modes"):
            response = old.http("bob").put(f"{directory}/new.txt", b"new", headers={"X-CallFS-Readers": "local"})
            assert response["X-CallFS-Readers"] == "directory"

    def test_link_that_omits_private_entries(self, old):
        assert status_through_link(old, "with_private", "private.txt") == 200
        assert status_through_link(old, "without_private", "private.txt") == 404
        assert status_through_link(old, "without_private", "open.txt") == 200

    def test_withdrawn_upload(self, old):
        """The upload stays hidden after a restore, even from a link that shows its author's private files."""
        zoe, path = old.client("zoe"), "/explicit/withdrawn.txt"
        zoe.restore(path)
        assert zoe.read(path) == b"a mistake"
        assert old.http("bob").get(path).status == 403
        assert status_through_link(old, "with_private", "withdrawn.txt") == 404

    def test_revocation_in_the_trash(self, old):
        old.admin.restore("/explicit/revoked")
        assert old.client("dana").read("/explicit/revoked/file.txt") == b"for dana"
        with pytest.raises(FileNotFound):
            old.client("erin").read("/explicit/revoked/file.txt")

    def test_vacancies(self, old):
        """The successor of a private file is private."""
        for name, status in (("deleted.txt", 403), ("renamed.txt", 403), ("unrelated.txt", 200)):
            assert old.http("alice").request("PUT", f"/dav/saves/{name}", b"saved").status == 201
            assert old.http("bob").get(f"/saves/{name}").status == status

    def test_unfinished_upload_in_the_trash(self, old):
        old.client("alice").restore("/docs/sftp.txt.unfinished")
        assert old.client("alice").read("/docs/sftp.txt.unfinished") == b"interrupted"

    def test_sftp_upload_resumes(self, old):
        path, content = "/uploads/sftp.bin", b"a" * 1000 + b"b" * 500
        with closing(sftp.connect(old.node)) as alice:
            offset = alice.stat(path).st_size
            assert 500 <= offset <= 1000
            with alice.open(path, "r+b") as file:
                file.seek(offset)
                file.write(content[offset:])
        assert old.admin.read(path) == content

    def test_tus_upload_in_the_bucket(self, old):
        alice, upload = old.http("alice"), old.saved["shared_tus"]
        assert tus.offset_of(alice, upload) == 200
        assert tus.add(alice, upload, 200, b"b" * 300).status == 204
        response = alice.get("/uploads/shared.bin")
        assert (response["Content-Type"], response.body) == ("image/x-test", b"a" * 200 + b"b" * 300)

    def test_unsigned_part(self, old):
        old.s3.complete_multipart_upload(**old.saved["unsigned"])
        assert old.admin.read("/plain/unsigned") == b"unsigned" * 32_769

    def test_no_rewind_is_reported(self, old):
        assert "lost_commits" not in [each["subject_kind"] for each in old.admin.status()["findings"]]


def status_through_link(old, link, name):
    """Return the status of a download from a directory link."""
    return old.http(None).request("GET", f"/download/{old.saved['links'][link]}/{name}").status


class PreservedInPlaceSinceFormat5(PreservedSinceFormat5, PreservedInPlaceSinceFormat4):
    """The promises for the data that 0.5.0 introduced, and that only the original store has."""

    def test_unconfirmed_session(self, old):
        with pytest.raises(PermissionDenied, match="needs your password"):
            old.client("unconfirmed_session").create_key(expiry_seconds=60)

    def test_acknowledged_alarm(self, old):
        status = json.dumps(old.admin.status())
        assert "history_purged_early" in status
        assert "quota_purge" not in status


@installations(since=5, until=5)
class TestFormat5Store(PreservedInPlaceSinceFormat5):
    pass


@installations(since=5, until=5)
class TestFormat5Export(PreservedSinceFormat5, PreservedWithDisks, SyncSourceRestored):
    origin = "export"


@installations(since=5, until=5)
class TestFormat5Backup(PreservedSinceFormat5, SyncSourceRestored):
    origin = "backup"


class PreservedSinceFormat6(PreservedSinceFormat5):
    """The promises for the data that 0.6.0 introduced."""

    def test_signing_key(self, old):
        holder = token_holder(old, "eve")
        assert holder.content("/tokens/file.txt") == b"/tokens/file.txt"
        assert holder.get("/docs/inline.txt").status == 403

    def test_rollback_of_a_device(self, old):
        """The device's key is revoked, and somebody else has changed one of its files since."""
        damage = old.saved["device_damage"]
        since = datetime.fromisoformat(damage["since"])
        assert "Bob's laptop" in [each.device.label for each in old.admin.device_activity("/authors", since)]
        old.admin.rollback("/authors", since, key_id=damage["key_id"], trash_new=True)
        restored = dict.fromkeys(("overwritten.txt", "deleted.txt", "before-move.txt"), b"before the device")
        assert contents(old, "/authors") == restored | {"shared.txt": b"/authors/shared.txt"}

    def test_undone_changes(self, old):
        """A repeated rollback has nothing to do, and that of a move returns both files."""
        undone, before = old.saved["undone"], contents(old, "/undone")
        since = datetime.fromisoformat(undone["since"])
        assert not old.admin.rollback("/undone", since, key_id=undone["key_id"], trash_new=True).steps
        assert old.admin.rollback("/undone", since, key_id=undone["moving_key_id"]).is_complete
        moved_back = {"source.txt": before["target.txt"], "target.txt": b"the target"}
        assert contents(old, "/undone") == before | moved_back

    def test_stranded_file(self, old):
        """Zoë gets the last version that she could read."""
        zoe = old.client("zoe")
        zoe.restore("/stranded/closed/file.txt", destination="/stranded/copy.txt")
        assert zoe.read("/stranded/copy.txt") == b"by Bob, while she could read it"

    def test_lock_of_a_key(self, old):
        assert old.http("alice").put("/key-lock/file.txt").status == 423
        old.admin.revoke_key(old.saved["locking_key_id"])
        assert old.http("alice").put("/key-lock/file.txt").status == 200

    def test_two_way_sync(self, old, tmp_path):
        """The sync continues in its own store, and stops before it would change anything in another."""
        laptop, variables = (
            old.released / "laptop",
            dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(tmp_path)),
        )
        log_in(variables, main=(old.node.origin, old.node.keys["alice"]))
        adopt_laptop(laptop)
        done = callfs("sync", "--two-way", str(laptop), "main:/two-way", environment=variables)
        local = {path.name: path.read_bytes() for path in laptop.iterdir() if path.is_file()}
        both = {"kept.txt": b"/two-way/kept.txt", "added.txt": b"only on the laptop"}
        if self.origin == "store":
            assert (done.returncode, local, contents(old, "/two-way")) == (0, both, both), done.stderr
        else:
            assert done.returncode != 0
            assert local == both | {"deleted.txt": b"/two-way/deleted.txt"}
            assert list(contents(old, "/two-way")) == ["kept.txt"]


def token_holder(old, sub):
    """Return a client with a new token from the release's signing key."""
    return tokens.Holder(old.node, tokens.sign(old.saved["keys"]["signing"], "/tokens/", sub=sub))


def contents(old, directory):
    """Return the content of each file in a directory, by its name."""
    return {entry.path.rpartition("/")[2]: old.admin.read(entry.path) for entry in old.admin.list(directory)}


class PreservedWithDisksSinceFormat6(PreservedSinceFormat6, PreservedWithDisks):
    """The promises for the data that 0.6.0 introduced, and that need the original data directories."""

    def test_upload_of_a_token(self, old):
        upload = old.saved["token_tus"]
        assert tus.add(token_holder(old, "mallory"), upload, 200, b"c" * 300).status in (403, 404)
        assert tus.add(token_holder(old, "eve"), upload, 200, b"b" * 300).status == 204
        assert old.admin.read("/tokens/resumed.bin") == b"a" * 200 + b"b" * 300

    def test_upload_through_a_link(self, old):
        visitor, url = old.http(None), old.saved["link_uploads"]["unfinished"]
        assert visitor.request("PATCH", url, b"b" * 8, {**tus.BYTES, "Upload-Offset": "8"}).status == 200
        assert visitor.request("PATCH", url, b"").json()["file"]["name"] == "unfinished"
        assert old.admin.read("/chunks/unfinished") == b"a" * 8 + b"b" * 8


class PreservedInPlaceSinceFormat6(PreservedWithDisksSinceFormat6, PreservedInPlaceSinceFormat5):
    """The promises for the data that 0.6.0 introduced, and that only the original store has."""

    def test_cursor_with_an_epoch(self, old):
        old.admin.write("/two-way/later.txt", b"")
        cursor = old.saved["cursor_with_epoch"]
        changes = old.client("alice").changes("/two-way", cursor, rescan=True, wait_seconds=10).changes
        old.admin.remove("/two-way/later.txt")
        assert "/two-way/later.txt" in [change.path for change in changes]


@installations(since=6, until=6)
class TestFormat6Store(PreservedInPlaceSinceFormat6):
    pass


@installations(since=6, until=6)
class TestFormat6Export(PreservedWithDisksSinceFormat6, SyncSourceRestored):
    origin = "export"


@installations(since=6, until=6)
class TestFormat6Backup(PreservedSinceFormat6, SyncSourceRestored):
    origin = "backup"


class PreservedSinceFormat7(PreservedSinceFormat6):
    """The promises for the data that the sample of 0.7.0 introduced."""

    def test_child_quotas(self, old):
        """A child may have 1,000 bytes, unless it has its own limit. Both have used about 600."""
        alice = old.client("alice")
        for child, too_much, fitting in (("usual", 500, 300), ("raised", 1500, 1300), ("new", 1001, 1000)):
            with pytest.raises(QuotaExceeded):
                alice.write(f"/customers/{child}/b", bytes(too_much))
            assert alice.write(f"/customers/{child}/b", bytes(fitting)).created

    def test_paused_history(self, old):
        rollback = old.admin.rollback("/paused", datetime.fromisoformat(old.saved["while_paused"]))
        assert any("does not reach back" in each for each in rollback.warnings)

    def test_deleted_file_with_a_storage_policy(self, old):
        old.admin.restore("/archive/deleted.bin")
        assert old.admin.read("/archive/deleted.bin") == b"archived" * 600

    def test_supplanted_file(self, old):
        """The rollback of the move returns both files."""
        moved = old.saved["supplanting"]
        since = datetime.fromisoformat(moved["since"])
        assert old.admin.rollback("/supplanted", since, key_id=moved["key_id"]).is_complete
        assert contents(old, "/supplanted") == {"report.txt": b"by Alice", "other.txt": b"/supplanted/report.txt"}

    def test_suspended_versioning(self, old):
        old.s3.put_object(Bucket="changed", Key="object", Body=b"replaces the null version")
        assert len(old.s3.list_object_versions(Bucket="changed")["Versions"]) == 2

    def test_ended_access(self, old):
        links = [f"/download/{old.saved['links'][name]}" for name in ("used", "revoked")]
        assert [old.http(None).request("GET", link).status for link in links] == [410, 404]
        assert old.http("alice").put("/ended/file.txt").status == 200


class PreservedWithDisksSinceFormat7(PreservedSinceFormat7, PreservedWithDisksSinceFormat6):
    """The promises for the data that the sample of 0.7.0 introduced, and that need the data directories."""

    def test_finished_upload(self, old):
        assert tus.offset_of(old.http("alice"), old.saved["finished_tus"]) == len(b"/uploads/finished.bin" * 10)

    def test_erasing_again(self, old):
        """The new order's serial exceeds the one that the release's upload has noted."""
        alice, upload = old.http("alice"), old.saved["tus_after_erase"]
        assert tus.offset_of(alice, upload) == 200
        old.admin.erase("/erased/customer")
        assert tus.look(alice, upload).status == 404


@installations(since=7)
class TestStore(PreservedWithDisksSinceFormat7, PreservedInPlaceSinceFormat6):
    pass


@installations(since=7)
class TestExport(PreservedWithDisksSinceFormat7, SyncSourceRestored):
    origin = "export"


@installations(since=7)
class TestBackup(PreservedSinceFormat7, SyncSourceRestored):
    origin = "backup"


def keyring_of(archive, directory):
    """Return the keys of an unpacked archive."""
    keys = load_keyring(directory / "encryption.keys" if archive.is_encrypted else None)
    keys.confirm(keys.fingerprints)
    return keys


@formats(since=5, stores=["sqlite"])
def test_settings_in_a_backup(archive, tmp_path):
    """The store's key or the recovery file opens them."""
    saved = archive.unpack(tmp_path)
    if archive.is_encrypted:
        keys = keyring_of(archive, tmp_path).confirmed.values()
    else:
        keys = [recovery_file.read(tmp_path / "recovery.json").key]
        assert read_recovery_key(tmp_path / "node-1/config.yaml").secret == keys[0].secret
    settings = read_settings(max(tmp_path.glob("backups/node-1/*Z")), keys)
    assert settings.values["auth.root_password"] == saved["auth"]["root_password"]
    assert settings.backup_directory.endswith("/backups/node-1")


# A node ignores a label, CRC or witness that it cannot read, so these tests call the readers.


@formats(since=5, stores=["sqlite"])
def test_object_labels(archive, tmp_path):
    archive.unpack(tmp_path)
    keys, labels = keyring_of(archive, tmp_path), []
    for key, each in json.loads((tmp_path / "bucket.json").read_text()).items():
        headers = {f"x-amz-meta-{name}": value for name, value in each["metadata"].items()}
        labels.append(parse_label(headers, key.rpartition("/")[2], keys))
    assert ("/remote/file.bin", "alice") in [(label.path, label.user) for label in labels if label]


@formats(since=5, stores=["sqlite"])
def test_crcs(archive, tmp_path):
    archive.unpack(tmp_path)
    records = map(json.loads, (tmp_path / "export.jsonl").read_text().splitlines())
    inodes = [msgspec.convert(each["inode"], Inode) for each in records if "inode" in each]
    (file,) = (each for each in inodes if each.path == "/uploads/crc.bin")
    assert matches_crc(b"/uploads/crc.bin" * 257, file.blob, crc_of(file))
    assert [each.size for each in inodes if each.blob and not known_sha256(each)] == [8 * 32_769]


@formats(since=6, stores=["sqlite"])
def test_bucket_holds(archive, tmp_path):
    archive.unpack(tmp_path)
    assert len(bucket_hold._read_file(tmp_path / "node-1/root" / bucket_hold._FILE).times) == 1


@formats(since=5, stores=["postgres", "redis"])
def test_witnesses(archive, tmp_path):
    archive.unpack(tmp_path)
    root = tmp_path / "node-1/root"
    in_bucket = json.loads((tmp_path / "bucket.json").read_text())["store/callfs-witness"]["content"]
    for data in ((root / witness.FILE_NAME).read_bytes(), base64.b64decode(in_bucket)):
        found = msgspec.json.decode(data, type=witness.Witness)
        assert found.store_id == json.loads((root / "identity.json").read_text())["store_id"]


@formats(since=3, stores=["sqlite", "raft"], in_ci=["sqlite"])
def test_backups_without_a_node(archive, tmp_path):
    """Full and incremental backups of nodes and clusters are intact, and yield all files without the bucket."""
    saved = archive.unpack(tmp_path)
    keys = [f"--key-file={tmp_path / 'encryption.keys'}"] if archive.is_encrypted else []
    cluster, first, *others = sorted((tmp_path / "backups").iterdir())
    disks = [f"--data-dir={max(backups.glob('*Z'))}" for backups in others]
    for backups, options in ((cluster, []), (first, disks)):
        assert run("backup", "--verify", backups, *keys).count("intact") == 2
        target = tmp_path / f"from-{backups.name}"
        run("restore", backups, "--to", target, *options, *keys)
        files = [path for path in target.rglob("*") if path.is_file()]
        assert {f"/{path.relative_to(target)}": sha256(path.read_bytes()) for path in files} == saved["files"]


@formats(since=3, stores=["sqlite"], in_ci=["sqlite"])
def test_blob_labels(archive, start_daemon, tmp_path):
    """The labels of blobs and shards suffice to rebuild lost metadata."""
    node = start_daemon(archive.settings(tmp_path) | {"backend": {"inline_max_size": 0}}, start=False)
    archive.unpack(tmp_path, "--xattrs")
    (tmp_path / "node-1/root").rename(node.root)
    run("fsck", "--rebuild-metadata", "-c", node.config_path)
    with closing(node.start().client()) as alice:
        assert alice.content("/docs/blob.bin") == b"/docs/blob.bin" * 20
        assert alice.content("/docs/shards.bin") == b"/docs/shards.bin" * 700


@formats(since=3, stores=["sqlite"], later=["plain", "encrypted"])
def test_webhook_signature(archive, tmp_path):
    """Delivery resumes, and is signed with the secret that the release gave out."""
    received = queue.Queue()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            received.put((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server, Installation(tmp_path, archive, "store") as old:
        old.prepare()
        # No request changes a webhook's URL, so edit the release's database before the current code opens it.
        with closing(sqlite3.connect(old.node.database)) as database, database:
            key = f"hook/{old.saved['webhook']['id']}"
            (value,) = database.execute("SELECT value FROM records WHERE key = ?", (key,)).fetchone()
            hook = msgspec.msgpack.decode(value) | {"url": f"http://127.0.0.1:{server.server_port}/"}
            database.execute("UPDATE records SET value = ? WHERE key = ?", (msgspec.msgpack.encode(hook), key))
        old.node.write_config({"webhooks": {"allowed_networks": ["127.0.0.1"]}})
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        old.callback(server.shutdown)
        old.start()
        headers, body = received.get(timeout=60)
    change = json.loads(body)["data"]
    # The feed drops changes after a week, which can happen before the delivery.
    assert (change["kind"], change["path"]) in (("created", "/inbox/undelivered.txt"), ("reset", "/inbox"))
    secret = base64.b64decode(old.saved["webhook"]["secret"].removeprefix("whsec_"))
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    assert headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(secret, signed, "sha256")).decode()
