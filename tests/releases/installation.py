"""Starts today's nodes on the store, export or backup of a release, from format 3 on."""

import hashlib
import json
import shutil
import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

from callfs.cli.two_way.disk import DATABASE, Disk
from callfs.cli.two_way.state import Database, State
from callfs.client import Client
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.releases.bucket import running_bucket
from tests.support.archives import unpack
from tests.support.cluster import WITH_SFTP, Cluster, instance_of
from tests.support.daemon import callfs
from tests.support.postgres import shared_server
from tests.support.raftcluster import RaftCluster
from tests.support.redis import RedisServer
from tests.support.s3_api import s3_client, s3_settings
from tests.support.stored import load_postgres, load_redis
from tests.support.waiting import eventually

DATA = Path(__file__).parents[1] / "data"
STORES = ("sqlite", "raft", "postgres", "redis")
SETTINGS = {"limits": ROOMY_LIMITS | {"max_retention": "36500d"}, "erasure": {"enabled": True}}


def run(*arguments):
    done = callfs(*map(str, arguments))
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def sha256(content):
    return hashlib.sha256(content).hexdigest()


@dataclass(frozen=True)
class Archive:
    """
    The data of one release on one metadata store.

    :param number: the N in ``format-N``.
    :param variant: ``plain`` or ``encrypted``. Format 3 has no variants.
    """

    number: int
    store: str
    variant: str = ""

    def __str__(self):
        return f"format-{self.number}-{self.store}-{self.variant or 'plain'}"

    @property
    def directory(self):
        return DATA / f"format-{self.number}" / self.variant

    @property
    def is_encrypted(self):
        return self.variant == "encrypted"

    def unpack(self, directory, *options):
        """Unpack the archive with these options of ``tar``, and return its ``clients.json``."""
        unpack(self.directory / f"{self.store}.tar.xz", directory, *options)
        for file in directory.glob("node-*/root/uploads/**/*"):
            file.touch()  # A tus upload expires by the age of its files.
        return json.loads((directory / "clients.json").read_text())

    def settings(self, directory):
        """Return the settings of a node for the archive that was unpacked in a directory."""
        if self.is_encrypted:
            return SETTINGS | {"encryption": {"key_file": str(directory / "encryption.keys")}}
        return SETTINGS


def archives(since):
    """Return the archives that a format and all later ones must have."""
    numbers = sorted(int(path.name.removeprefix("format-")) for path in DATA.glob("format-*"))
    found = [Archive(3, store) for store in STORES]
    found += [Archive(*each) for each in product(numbers[3:], STORES, ("plain", "encrypted"))]
    return [archive for archive in found if archive.number >= since]


def samples(since):
    """Parametrize a test or a class with the directories of a format and all later ones. CI has the newest."""
    numbers = sorted({archive.number for archive in archives(since)})
    assert numbers, f"tests/data has no format {since}"
    cases = [
        pytest.param(DATA / f"format-{each}", id=f"format-{each}", marks=[pytest.mark.full] * (each < numbers[-1]))
        for each in numbers
    ]
    return pytest.mark.parametrize("sample", cases, scope="class")


def adopt_laptop(laptop):
    """Let a two-way sync continue in an unpacked directory. Its state gets the identities of the new inodes."""
    disk = Disk(str(laptop), uses_modes=True)
    with closing(Database(str(laptop / DATABASE))) as database:
        state = State(database, lambda: None)
        inode = (laptop / DATABASE).stat().st_ino
        state.settings.put("identity", str(inode))
        state.settings.put("birth", None)
        for path, entry in list(state.base.items()):
            if entry.identity and (status := disk.status(path)):
                state.base.put(path, entry._replace(identity=disk.identify(path, status)))
        state.commit()


class Installation(ExitStack):
    """
    The release's nodes, on new addresses.

    :param origin: the source of the metadata: ``store``, ``export`` or ``backup``.
    :ivar saved: the content of ``clients.json``.
    :ivar node: the node that gets the requests. With Raft, it is the one that has to replay the release's log.
    """

    def __init__(self, directory, archive, origin):
        super().__init__()
        self.directory, self.archive, self.store, self.origin = directory, archive, archive.store, origin
        self.released = directory / "released"
        self.saved = archive.unpack(self.released)

    def prepare(self):
        """Configure the nodes and give them their data."""
        self.cluster = self.enter_context(closing(self._new_cluster()))
        self.nodes = self.cluster.nodes
        self.node = self.nodes[:2][-1]
        peers = {"peer_endpoints": {instance_of(node): node.origin for node in self.nodes}}
        for node in self.nodes:
            if self.origin != "store":
                node.settings.get("raft", {}).pop("peers", None)
            if self.archive.number >= 4:
                node.launcher = (sys.executable, "-m", "tests.support.lasting_daemon")
            node.keys = self.saved["auth"]["api_key_users"]
            node.write_config(s3_settings({"auth": self.saved["auth"], "instance_discovery": peers}, node.host))
            old = self.released / instance_of(node)
            if self.origin == "store":
                shutil.copytree(old, node.folder, dirs_exist_ok=True)
            elif self.origin == "export":
                shutil.copytree(old / "root", node.root)
            else:
                self._restore(node)
        if self.origin == "export":
            run("metadata", "import", self.released / "export.jsonl", "-c", self.nodes[0].config_path)

    def _restore(self, node):
        options = []
        if self.archive.number >= 4:  # The secrets must come from the backup.
            node.write_config(
                {"auth": {"key_secret": "the key secret of a new node", "single_use_link_secret": node.link_secret}}
            )
            options = ["--secrets"]
        backups = self.released / "backups" / ("node-1" if len(self.nodes) == 1 else "cluster")
        run("restore", backups, *options, "-c", node.config_path)

    def _new_cluster(self):
        settings = self.archive.settings(self.released)
        if self.archive.number >= 4:
            bucket = self.enter_context(running_bucket(self.directory / "bucket"))
            bucket.load(self.released / "bucket.json")
            settings = settings | bucket.settings | WITH_SFTP
        count, in_place = len(list(self.released.glob("node-*"))), self.origin == "store"
        if self.store == "raft":
            return RaftCluster(self.directory, settings, count)
        store = {"type": self.store}
        if self.store == "postgres":
            store["dsn"] = (
                load_postgres(shared_server(), self.archive.directory) if in_place else shared_server().new_schema()
            )
        elif self.store == "redis":
            redis = RedisServer().start()
            self.callback(redis.stop)
            store["redis_addr"] = redis.address
            if in_place:
                load_redis(redis, self.archive.directory)
        return Cluster(self.directory, SimpleNamespace(settings=lambda: {"metadata_store": store}), settings, count)

    def start(self):
        """Start the nodes, and wait until they enforce quotas."""
        first, *others = [node.launch() for node in self.nodes]
        assert first.wait_ready(), first.tail()
        for node in others:
            if self.store == "raft" and self.origin != "store":
                self.cluster.wait_listening(node)
                run("cluster", "join", "--leader", first.origin, "-c", node.config_path)
            assert node.wait_ready(), node.tail()
        self.admin = self.client("carol")
        self.s3 = self.enter_context(closing(s3_client(self.node, "carol")))
        eventually(lambda: self.admin.usage().accuracy == "current", within_seconds=60, what="current usage")

    def client(self, name):
        """Return a client with the key or session of that name."""
        keys = self.node.keys | self.saved["keys"] | {"session": self.saved["session"]}
        return self.enter_context(Client(self.node.origin, keys[name]))

    def http(self, user, node=None):
        return self.enter_context(closing((node or self.node).client(user)))

    def read_everything(self):
        """Repeat the saved requests, before any test changes their results."""
        # The release's Raft nodes each have their own state. In all other cases, one source serves every node.
        nodes = self.nodes if (self.store, self.origin) == ("raft", "store") else [self.node]
        self.rest = [
            {target: client.request("GET", target).json() for target in self.saved["rest"]}
            for client in [self.http("carol", node) for node in nodes]
        ]
        responses = [(name, given, getattr(self.s3, name)(**given)) for name, given, _ in self.saved["s3"]]
        self.s3_responses = json.loads(json.dumps(responses, default=str))
        paths = [entry.path for entry in self.admin.list(recursive=True) if not entry.is_directory]
        self.files = {path: sha256(self.admin.read(path)) for path in paths}
