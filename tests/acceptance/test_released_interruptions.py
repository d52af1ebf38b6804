"""
Nodes finish the work during which a release was killed; see ``tests/releases/interruptions.py``.

The tests of a class share their node, so each changes only its own paths.
"""

import json
import shutil
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from callfs.client import Client, servers
from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.releases.bucket import running_bucket
from tests.releases.controls import Controls
from tests.releases.installation import adopt_laptop, run, samples
from tests.releases.interruptions import DISKLESS, RCLONE
from tests.support import sftp, tus
from tests.support.archives import unpack
from tests.support.cluster import WITH_SFTP, Cluster
from tests.support.daemon import callfs, merged
from tests.support.following import log_in
from tests.support.postgres import shared_server
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import s3_settings
from tests.support.stored import load_postgres
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, samples(since=7)]


class Resumed(ExitStack):
    """
    Today's node on the data of a killed one.

    :ivar saved: the content of ``clients.json``.
    """

    def __init__(self, directory, sample, store):
        super().__init__()
        self.directory, self.released = directory, directory / "released"
        unpack(sample / f"interrupted/{store}.tar.xz", self.released)
        for file in self.released.glob("node-1/root/uploads/*"):
            file.touch()  # A tus upload expires by the age of its files.
        self.saved = json.loads((self.released / "clients.json").read_text())

    def with_bucket(self, store, backend):
        """Return a cluster of one node, and load its bucket."""
        bucket = self.enter_context(running_bucket(self.directory / "bucket"))
        bucket.load(self.released / "bucket.json")
        server = SimpleNamespace(settings=lambda: {"metadata_store": store})
        return Cluster(self.directory, server, merged(bucket.settings, {"backend": backend}), 1)

    def start(self, cluster, held=()):
        """Start the only node of a cluster, with some jobs that run only on request."""
        (self.node,) = self.enter_context(closing(cluster)).nodes
        if (self.released / "node-1").exists():
            shutil.copytree(self.released / "node-1", self.node.folder, dirs_exist_ok=True)
        self.node.keys = self.saved["auth"]["api_key_users"]
        self.node.write_config({"auth": self.saved["auth"]})
        self.controls = Controls(self.node)
        self.controls.hold(*held)
        self.node.start(launcher=(sys.executable, "-m", "tests.releases.controls"))
        self.admin = self.enter_context(Client(self.node.origin, self.node.keys["carol"]))
        self.alice = self.enter_context(closing(self.node.client()))
        return self

    def run_until(self, condition, *jobs):
        eventually(lambda: self.controls.run(*jobs) or condition(), within_seconds=60)

    def findings(self):
        self.controls.run("status")
        return {each["code"]: each for each in self.admin.status()["findings"]}


@pytest.fixture
def old(resumed, request):
    shown_on_failure(request, resumed.node)
    return resumed


class TestRaft:
    @pytest.fixture(scope="class", params=["replayed", pytest.param("applied", marks=pytest.mark.full)])
    @classmethod
    def resumed(cls, request, sample, tmp_path_factory):
        """The node either replays its whole log, or has the state that the release left."""
        with Resumed(tmp_path_factory.mktemp("raft"), sample, "raft") as resumed:
            if request.param == "replayed":
                shutil.rmtree(state := resumed.released / "node-1/raft/state")
                (resumed.released / "node-1/first-state").rename(state)
            settings = WITH_SFTP | {
                "encryption": {"key_file": str(resumed.released / "encryption.keys")},
                "limits": ROOMY_LIMITS,
            }
            yield resumed.start(
                RaftCluster(resumed.directory, s3_settings(settings), 1), held=["charges", "copies", "erase_orders"]
            )

    def test_imported_and_rewritten_content(self, old):
        assert old.admin.read("/imported/inline.txt") == b"inline"
        assert old.admin.read("/imported/blob.bin") == b"blob" * 100

    def test_the_second_node_stays_forgotten(self, old):
        assert "node-2" not in run("node", "list", "-c", old.node.config_path)

    def test_takeover(self, old):
        """Bob pays for one of his two files until the job has charged it to Alice."""
        eventually(lambda: old.admin.user_usage("bob").bytes == 1000)
        old.run_until(lambda: old.admin.user_usage("bob").bytes == 0, "charges")

    def test_erase_order(self, old):
        data = old.node.root / "uploads" / old.saved["erased_tus"].rpartition("/")[2].partition(".")[0]
        assert data.exists()
        old.controls.run("erase_orders")
        assert not data.exists()
        assert tus.look(old.alice, old.saved["erased_tus"]).status == 404
        assert tus.offset_of(old.alice, old.saved["tus_after_erase"]) == 200

    def test_unfinished_copy(self, old):
        assert len(list(old.admin.list("/copies"))) == 2
        old.run_until(lambda: [each.path for each in old.admin.list("/copies")] == ["/copies/source"], "copies")

    def test_claimed_upload(self, old):
        with closing(old.node.client(None)) as visitor:
            url = old.saved["claimed_upload"]
            eventually(lambda: visitor.request("PATCH", url, b"").status < 300, within_seconds=60)
        assert old.admin.read("/chunks/claimed") == b"complete"

    def test_reserved_name(self, old):
        with closing(sftp.connect(old.node)) as alice:
            with pytest.raises(OSError, match="being created by another client"):
                alice.open("/open/reserved.lock", "wbx")
            alice.write_file("/open/free.lock", b"", "wbx")

    def test_delivery(self, old):
        """A key that may only append gives its upload the final name."""
        with closing(sftp.connect(old.node, credential=old.saved["append_key"])) as courier:
            courier.rename("/open/delivered.part", "/open/delivered")
        assert old.admin.read("/open/delivered") == b"delivered"

    def test_failed_replacement(self, old):
        assert old.alice.request("DELETE", "/dav/open/replaced.txt", None, RCLONE).status == 409

    def test_postponed_expiry(self, old):
        old.admin.restore("/expiring/tree")
        files = [each.path for each in old.admin.list("/expiring/tree", recursive=True) if not each.is_directory]
        assert files == ["/expiring/tree/lasting/file.txt"]

    def test_alarms(self, old):
        assert "corruption" in old.findings()
        assert old.admin.stat("/damaged.bin").is_lost

    def test_backup_lease(self, old):
        """The garbage waits until the lease of the killed backup has expired."""
        before = set(old.node.blobs())
        old.admin.write("/garbage.bin", bytes(100_000))
        (blob,) = set(old.node.blobs()) - before
        old.admin.remove("/garbage.bin", permanent=True)
        old.controls.run("garbage_localfs")
        assert blob.exists()

    def test_other_jobs(self, old):
        old.controls.run(
            "lifecycle", "usage", "early_purge", "scrub", "sweep_localfs", "staging_localfs", "lineages"
        )
        assert [each for each in old.node.events() if each.get("event", "").endswith("_failed")] == []

    def test_logins(self, old):
        logins = servers.load(old.released / "laptops/callfs/servers.json")
        assert (logins["private"].url, logins["private"].ca_file) == ("https://files.example", "/etc/ca.pem")
        with Client(old.node.origin, logins["private"].key) as client:
            assert client.me().user == "bob"

    @pytest.mark.parametrize(
        ("name", "on_both", "only_here"),
        [
            (
                "resting",
                {"edited": b"edited here", "created": b"created here", "too-large": bytes(1000)},
                {"private"},
            ),
            ("held", {}, {"copy"}),
            ("pending", {"file": b"edited here"}, set()),
            ("stale", {"file": b"edited there"}, set()),
            ("displaced", {"file": b"edited there"}, set()),
            ("renames", {"after/file": b"edited here"}, set()),
            ("unsent", {"file": b"file"}, set()),
            ("received", {"kept": b"kept"}, set()),
        ],
        ids=lambda value: value if isinstance(value, str) else "",
    )
    def test_two_way_sync(self, old, name, on_both, only_here, tmp_path):
        laptop, remote = old.released / "laptops" / name, f"/laptops/{name}"
        variables = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(tmp_path))
        log_in(variables, main=(old.node.origin, old.node.keys["alice"]))
        adopt_laptop(laptop)
        done = callfs("sync", "--two-way", str(laptop), f"main:{remote}", environment=variables)
        files = [each for each in laptop.glob("[!.]*") for each in (each, *each.glob("*")) if each.is_file()]
        local = {str(each.relative_to(laptop)): each.read_bytes() for each in files}
        public = [
            each for each in old.admin.list(remote, recursive=True) if not (each.is_directory or each.is_private)
        ]
        assert {each.path.removeprefix(f"{remote}/"): old.admin.read(each.path) for each in public} == on_both
        assert {key: value for key, value in local.items() if key not in only_here} == on_both, done.stderr
        assert only_here <= local.keys()


@pytest.mark.postgres
class TestDiskless:
    @pytest.fixture(scope="class")
    @classmethod
    def resumed(cls, sample, tmp_path_factory):
        with Resumed(tmp_path_factory.mktemp("diskless"), sample, "postgres") as resumed:
            store = {"type": "postgres", "dsn": load_postgres(shared_server(), sample / "interrupted")}
            yield resumed.start(resumed.with_bucket(store, DISKLESS))

    def test_finished_upload(self, old):
        assert old.admin.read("/uploads/finished.bin") == b"/uploads/finished.bin" * 10

    def test_range_of_a_large_object(self, old):
        assert old.alice.get("/large.bin", headers={"Range": "bytes=270000-270009"}).body == b"/large.bin"

    def test_last_backup(self, old):
        old.controls.run("status")
        assert old.admin.status()["last_backup_at"] is not None

    def test_erasing_waits_for_the_read_cache_of_the_stopped_node(self, old):
        old.admin.write("/erased.bin", bytes(100_000))
        assert "node-2" in [each.node for each in old.admin.erase("/erased.bin").pending]


def test_the_end_of_a_trial_holds_the_objects_of_the_original(sample, tmp_path):
    with Resumed(tmp_path, sample, "sqlite") as old:
        old.start(old.with_bucket({"type": "sqlite"}, {}))
        assert old.admin.read("/remote.bin") == b"/remote.bin" * 20
        run("metadata", "export", tmp_path / "export.jsonl", "-c", old.node.config_path)
    assert '"recovery/hold"' in (tmp_path / "export.jsonl").read_text()
