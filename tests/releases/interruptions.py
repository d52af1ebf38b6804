"""
Records nodes that are killed in the middle of much work, with the records that exist only during that work.

``raft`` is a node with a disk. Its store begins with an import and has outlived a second node, and its log is
complete. ``postgres`` is a node without a disk, and ``sqlite`` one that runs as a trial.
"""

import json
import shutil
import tempfile
import threading
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import msgspec

from callfs.client import Client
from tests.releases import launcher
from tests.releases.bucket import running_bucket
from tests.releases.controls import Controls
from tests.releases.dumps import dump_files, dump_postgres, remove_own_path, save
from tests.releases.laptops import add_laptops
from tests.releases.launcher import CENTURY
from tests.releases.nodes import SETTINGS, Nodes, RaftNodes, rejecting_server
from tests.releases.scenario import IN_BUCKET, Scenario, ok
from tests.support import damage, sftp, tus
from tests.support.daemon import Daemon, callfs_begun, merged
from tests.support.encryption import install_keys
from tests.support.postgres import running
from tests.support.s3_api import s3_client
from tests.support.waiting import eventually

ARCHIVED = (
    "node-1/root",
    "node-1/raft",
    "node-1/callfs.sqlite3*",
    "node-1/first-state",
    "laptops",
    "*.json",
    "encryption.keys",
)
RCLONE = {"User-Agent": "rclone/v1.70.0"}
DISKLESS = {"localfs_root_path": "", "default_backend": "s3"}


class Work(Scenario):
    """The steps that need a node's controls. Connections stay open until the node has been killed."""

    def __init__(self, node, stack):
        super().__init__(node, receiver_url=None)
        self.controls, self._stack, self._stalled = Controls(node), stack, []

    def stall(self, pattern, request):
        """Call a function in the background, and wait until it hangs at the command that matches a pattern."""

        def call():
            with suppress(OSError, EOFError):  # the node is killed before it responds
                request()

        self._stalled.append(pattern)
        self.controls.stall(*self._stalled)
        count = self.controls.stalled
        threading.Thread(target=call, daemon=True).start()
        eventually(lambda: self.controls.stalled > count, within_seconds=30, what=pattern)

    def run_until(self, key, *jobs):
        """Run some jobs until the node has written a record."""
        eventually(lambda: self.controls.run(*jobs) or key in self.controls.commands, within_seconds=60, what=key)

    def add_orphan(self, path):
        """Kill the node after it has stored a blob, and before the file references it."""
        self.stall(f"PutFile.*{path}", lambda: self.node.client().put(path, path.encode() * 20))
        self.node.kill()
        self._stalled.clear()
        self.controls.stall()
        self.node.start()

    def add_second_node(self, cluster, backups):
        """Let a node join, take replicas, and leave for good. Meanwhile, a timer backs up the cluster."""
        second = cluster.add_node()
        cluster.wait_listening(second.launch())
        launcher.run("cluster", "join", "--leader", self.node.origin, "-c", second.config_path)
        assert second.wait_ready(), second.tail()
        eventually(lambda: second.blobs(), within_seconds=60, what="a replica")
        arguments = ("backup", "--cluster", backups, "-c", self.node.config_path)
        launcher.run(*arguments, variables={"BACKUP_DIRECTORY": str(backups)})
        self.run_until("job/backup-node", "status")
        self.run("node", "drain", "--force", "node-2")
        self.run("cluster", "remove", "node-2")
        second.kill()
        self.run("node", "forget", "--force", "node-2")

    def add_multipart_objects(self):
        """Add an object that has got its SHA-256 later, and one that still awaits it."""
        s3 = s3_client(self.node, "carol", s3={"payload_signing_enabled": False})
        s3.create_bucket(Bucket="joined")
        self.controls.hold("sha256")
        for key in ("hashed", "unhashed"):
            self.controls.run("sha256")
            upload = {"Bucket": "joined", "Key": key}
            upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
            etag = s3.upload_part(**upload, PartNumber=1, Body=key.encode() * 50_000)["ETag"]
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})

    def add_encryption_of_old_content(self, key_file):
        """Encrypt the inline files and the blobs."""
        launcher.run("encryption", "keygen", key_file)
        install_keys(key_file, self.node)
        self.run("encryption", "enable", "--saved-copy", key_file)
        self.run("encryption", "rewrite")

    def add_acknowledged_loss(self):
        """Add the record of a file that was given up as lost, and end the alarm about it."""
        before = set(self.node.blobs())
        self.alice.write("/lost.bin", b"lost" * 30)
        (blob,) = set(self.node.blobs()) - before
        blob.unlink()
        self.run("repair", "--deep", "--no-backup", "--remove-lost")
        self.admin.acknowledge_alarm("lost_purge")

    def add_damage(self):
        """Add a file whose only blob is corrupt, the alarm about it, and a notification that was rejected."""
        before = set(self.node.blobs())
        self.alice.write("/damaged.bin", b"damaged" * 20)
        (blob,) = set(self.node.blobs()) - before
        damage.flip(blob, 100)
        assert self.node.client().get("/damaged.bin").status >= 500
        self.run("redundancy", "scrub")
        self.controls.run("scrub", "status")
        eventually(lambda: self.controls.run("notifications") or (self.node.root / ".notifications").exists())

    def add_quota_history(self):
        """Add a user whose quota was lowered below their history, which is protected."""
        with Client(self.node.origin, self.admin.add_user("judy").key) as judy:
            judy.write("/home/judy/deleted.bin", bytes(500))
            judy.remove("/home/judy/deleted.bin")
        self.admin.set_user("judy", quota={"bytes": 100})
        self.run_until("job/quota-exempt/judy", "usage", "early_purge")

    def add_takeovers(self):
        """Add two trees of Bob's that Alice has moved out of his reach. Only the first is charged to her yet."""
        self.alice.create_share("/shared", {"user:bob": "write"})
        self.alice.mkdir("/taken", private=True)
        self.controls.hold("charges")
        for name in ("charged", "uncharged"):
            self.controls.run("charges")
            self.alice.mkdir(f"/shared/{name}")
            ok(self.node.client("bob").put(f"/shared/{name}/file.bin", bytes(1000)))
            self.alice.move(f"/shared/{name}", f"/taken/{name}")

    def add_erase_order(self):
        """Add an order that the node has yet to carry out, an upload that it covers, and a later one."""
        self.controls.hold("erase_orders")
        self.saved["erased_tus"] = self._unfinished_upload("/erased/earlier.bin")
        self.admin.erase("/erased")
        self.saved["tus_after_erase"] = self._unfinished_upload("/erased/later.bin")

    def _unfinished_upload(self, path):
        upload = tus.begun(self.node.client(), 500, path=path)
        ok(tus.add(self.node.client(), upload, 0, b"a" * 200))
        return upload[upload.index("/v1/") :]

    def add_lifecycle_pass(self):
        """Add a pass of the lifecycle rules that has yet to release its lease."""
        s3 = s3_client(self.node, "carol")
        s3.create_bucket(Bucket="logs")
        rule = {"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
        s3.put_bucket_lifecycle_configuration(Bucket="logs", LifecycleConfiguration={"Rules": [rule]})
        self.stall("WriteRecords.*job/lifecycle-lease.*new=None", lambda: self.controls.request("lifecycle"))

    def add_postponed_expiry(self):
        """Add a deleted tree that has expired, except for a subdirectory that keeps its history longer."""
        self.alice.write("/expiring/tree/lasting/file.txt", b"lasting")
        self.admin.set_policy("/expiring", history={"keep": 1})
        self.admin.set_policy("/expiring/tree/lasting", history={"keep": CENTURY})
        self.alice.write("/expiring/tree/expired.txt", b"expired")
        self.alice.remove("/expiring/tree", recursive=True)
        (item,) = self.admin.history("/expiring/tree")

        def is_postponed():
            self.controls.run("history")
            return any(each.expires_at > item.expires_at for each in self.admin.history("/expiring/tree"))

        eventually(is_postponed, within_seconds=30)

    def add_open_sessions(self):
        """Add the records of an exclusive open, of a delivery, and of an upload by rclone that has failed."""
        self.alice.mkdir("/open")
        self.put("/open/replaced.txt")
        failed = self.node.client().request(
            "PUT", "/dav/open/replaced.txt", b"new", RCLONE | {"Content-MD5": "A" * 22 + "=="}
        )
        assert failed.status == 400, failed.body
        self.saved["append_key"] = self.admin.create_key(user="alice", level="append", path="/open").key
        courier, alice = (sftp.connect(self.node, credential=key) for key in (self.saved["append_key"], None))
        for session in (courier, alice):
            self._stack.enter_context(closing(session))
        courier.write_file("/open/delivered.part", b"delivered")
        self._open_file = alice.open("/open/reserved.lock", "wbx", bufsize=0)

    def add_staged_blob(self):
        """Add the start of an upload's blob."""
        client = self.node.client()
        wire = self._stack.enter_context(client.connect())
        wire.send_request("PUT", "/v1/files/staged.bin", client.authorization() | {"Content-Length": str(2**26)})
        eventually(lambda: wire.send(bytes(2**14)) or list(self.node.root.glob("staging/*")), what="a staged blob")

    def add_unfinished_copy(self):
        """Add the copy of a directory that has yet to get its name."""
        self.controls.hold("copies")
        self.put("/copies/source/file.bin", 10)
        headers = {"Destination": "/dav/copies/copy"}
        self.stall(
            "Move.*/copies/copy", lambda: self.node.client().request("COPY", "/dav/copies/source", None, headers)
        )

    def add_claimed_upload(self):
        """Add an upload through a link that is being completed."""
        self.alice.mkdir("/chunks")
        link = self.alice.share("/chunks", seconds=CENTURY, upload=True, max_uses=0).token
        visitor, url = self.node.client(None), f"/download/{link}/claimed"
        url += f"?upload={ok(visitor.request('PATCH', url, b'', {'Upload-Length': '8'})).json()['upload']}"
        ok(visitor.request("PATCH", url, b"complete", {**tus.BYTES, "Upload-Offset": "0"}))
        self.stall("(Create|Put)File.*/chunks/", lambda: visitor.request("PATCH", url, b""))
        self.saved["claimed_upload"] = url

    def add_backup_lease(self, backups):
        """Add the lease of a backup that was killed."""
        arguments = ("backup", "--cluster", str(backups), "-c", str(self.node.config_path))
        with ExitStack() as stack:
            self.stall("WriteRecords.*job/backup/.*new=None", lambda: stack.enter_context(callfs_begun(*arguments)))

    def add_lock_renewal(self):
        """Wait until the node has renewed the locks of its stalled requests."""
        tag, log = msgspec.msgpack.encode("renew"), self.node.folder / "raft"
        eventually(lambda: any(tag in each.read_bytes() for each in log.glob("log.sqlite3*")), within_seconds=30)

    def add_finished_upload_in_the_bucket(self):
        """Add the result of a tus upload whose parts are not deleted yet, and an object with a sidecar."""
        self.controls.hold("removed_trees")
        self.add_finished_upload()
        self.put("/large.bin", 30_000)

    def add_departed_node(self, node):
        """Add a node that has stopped with content in its read cache, and the reservation of the other's stop."""
        node.write_config({"backend": {"s3_cache_path": str(node.folder / "cache")}})
        ok(node.start().client().get("/large.bin"))
        eventually(lambda: list(node.folder.glob("cache/*/*/*")), what="a cached block")
        self.run("node", "safe-to-stop", "--reserve-for=7d", "--wait=60s")
        assert node.terminate() == 0

    def save(self, directory):
        """Kill the node, and write ``clients.json``."""
        self.node.kill()
        remove_own_path(directory)
        (directory / "clients.json").write_text(json.dumps(self.saved, indent=1) + "\n")


def _rejected_notifications(stack):
    return {"notifications": {"urls": [f"json://{stack.enter_context(rejecting_server())}/"]}}


def _import_earlier_store(node, directory):
    """Give a node the files of a single one."""
    (directory / "single").mkdir()
    own = {"auth": node.settings["auth"], "backend": node.settings["backend"]}
    with closing(Daemon(directory / "single", own)) as single:
        with Client(single.start().origin, node.keys["alice"]) as alice:
            alice.write("/imported/inline.txt", b"inline")
            alice.write("/imported/blob.bin", b"blob" * 100)
        assert single.terminate() == 0
        launcher.run("metadata", "export", export := directory / "export.jsonl", "-c", single.config_path)
    launcher.run("metadata", "import", "--again", export, "-c", node.config_path)


def _record_raft(output):
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-")))
        own = {
            "limits": {"protect_history_for": "1d"},
            **_rejected_notifications(stack),
            "raft": {"snapshot_threshold": 100_000, "snapshot_interval": "24h"},
        }
        settings = merged(SETTINGS, own) | {"backend": {"inline_max_size": "64B"}}
        cluster = stack.enter_context(closing(RaftNodes(directory, settings, 1)))
        (node,) = cluster.nodes
        work = Work(node, stack)
        work.controls.hold("feed_trimming")
        _import_earlier_store(node, directory)
        shutil.copytree(node.folder / "raft/state", node.folder / "first-state")
        node.start()
        work.admin.set_policy("/", history={"keep": CENTURY})
        work.add_multipart_objects()
        work.add_second_node(cluster, directory / "backups")
        work.add_encryption_of_old_content(directory / "encryption.keys")
        work.add_orphan("/orphan.bin")
        work.controls.run("sweep_localfs", "sweep_localfs")
        work.run_until("PurgeLinks", "links")
        add_laptops(work, directory / "laptops")
        work.add_acknowledged_loss()
        work.add_quota_history()
        work.add_takeovers()
        work.add_postponed_expiry()
        work.add_backup_lease(directory / "backups")
        work.add_damage()
        work.add_erase_order()
        work.add_open_sessions()
        work.add_lifecycle_pass()
        work.add_unfinished_copy()
        work.add_claimed_upload()
        work.add_lock_renewal()
        work.add_staged_blob()
        work.save(directory)
        save(output / "raft.tar.xz", dump_files(directory, ARCHIVED))


def _record_postgres(output, postgres):
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-")))
        bucket = stack.enter_context(running_bucket(directory / "bucket"))
        store = {"type": "postgres", "dsn": postgres.dsn(options="-csearch_path=callfs")}
        settings = merged(merged(SETTINGS, bucket.settings), {"backend": DISKLESS, "erasure": {"enabled": False}})
        settings |= _rejected_notifications(stack)
        server = SimpleNamespace(settings=lambda: {"metadata_store": store})
        cluster = stack.enter_context(closing(Nodes(directory, server, settings, 2)))
        node, second = cluster.nodes
        work = Work(node, stack)
        node.start()
        for job in ("lineages", "staging_s3"):
            work.run_until(f"job/progress/{job}", job)
        work.add_finished_upload_in_the_bucket()
        work.run_until("job/progress/notifications", "status", "notifications")
        work.run("backup", "--include-s3", directory / "backups")
        work.add_orphan("/quarantined.bin")
        work.controls.run("sweep_s3", "sweep_s3")
        work.add_orphan("/orphan.bin")
        work.controls.run("sweep_s3")
        work.run("redundancy", "scrub")
        work.controls.run("scrub", "feed_trimming")
        work.add_departed_node(second)
        work.save(directory)
        bucket.save(directory / "bucket.json")
        save(output / "postgres.tar.xz", dump_files(directory, ARCHIVED))
        # The record of the backup names its directory. A name of the same length keeps the encoding valid.
        path = bytes(directory)
        dump = dump_postgres(postgres).replace(
            path.hex().encode(), b"/sample".ljust(len(path), b"_").hex().encode()
        )
        save(output / "postgres.sql.xz", dump)


def _record_trial(output):
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-")))
        bucket = stack.enter_context(running_bucket(directory / "bucket"))
        server = SimpleNamespace(settings=lambda: {"metadata_store": {"type": "sqlite"}})
        (node,) = stack.enter_context(closing(Nodes(directory, server, bucket.settings, 1))).nodes
        work = Work(node.start(), stack)
        work.put("/remote.bin", 20, headers=IN_BUCKET)
        node.write_config({"server": {"trial": True}})
        node.restart()
        work.save(directory)
        bucket.save(directory / "bucket.json")
        save(output / "sqlite.tar.xz", dump_files(directory, ARCHIVED))


def record_interruptions(output):
    """Create the archives in a new directory."""
    print(f"Recording {output.name}", flush=True)
    output.mkdir()
    _record_raft(output)
    _record_trial(output)
    with running() as postgres:
        postgres.execute("CREATE SCHEMA callfs")
        _record_postgres(output, postgres)
