"""
Records the backups that two copies of one store have made into one directory and one restic repository.

``original`` has come from an import, and has been salvaged. ``restored`` comes from its snapshot, and has taken
over by itself. The original has then diverged and taken over by force, after which ``restored`` has diverged. Each
has the file ``/common``, and one file of its own name.
"""

import json
import shutil
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

from callfs.client import Client
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic
from tests.releases import launcher
from tests.releases.dumps import dump_files, remove_own_path, save
from tests.releases.nodes import NETWORK
from tests.support.daemon import Daemon
from tests.support.restic import create_repository

PASSWORD = "password of the sample's repository"
ARCHIVED = ("original", "restored", "backups", "downloads", "damaged", "repository", "*.json")


def use_repository(directory):
    """Write ``offsite.env`` for the repository in a directory, and return it."""
    repository = Repository({"RESTIC_REPOSITORY": str(directory / "repository"), "RESTIC_PASSWORD": PASSWORD})
    (directory / "offsite.env").write_bytes(repository.as_file())
    return repository


class Copies:
    """The copies of the store, which share their keys and secrets."""

    def __init__(self, directory, stack):
        self._directory, self._stack, self.auth = directory, stack, None
        self.offsite = f"--offsite={directory / 'offsite.env'}"

    def new_node(self, name):
        """Return a node that has not started."""
        (folder := self._directory / name).mkdir()
        settings = {"auth": self.auth or {}, "backend": {"inline_max_size": 0}}
        node = Daemon(folder, settings, host=f"{NETWORK}.1", launcher=(*launcher.COMMAND, "server"))
        self.auth = node.settings["auth"]
        return self._stack.enter_context(closing(node))

    def write(self, node, name):
        """Start a node, write a file with its name as its content, and stop the node."""
        with Client(node.start().origin, self.auth["api_key_users"]["alice"]) as alice:
            alice.write(f"/{name}", name.encode())
        assert node.terminate() == 0

    def back_up(self, node, *options, status=0):
        """Back up a node as its timer does."""
        backups = self._directory / "backups"
        arguments = ("--keep=9", "--keep-daily=7", "--keep-weekly=4", *options, backups, "-c", node.config_path)
        variables = {"BACKUP_DIRECTORY": str(backups)}
        launcher.run("backup", self.offsite, *arguments, variables=variables, status=status)


def _salvage(node):
    with open(node.database, "r+b") as database:
        database.write(b"damaged" * 10)
    launcher.run("fsck", "--salvage", "-c", node.config_path)
    shutil.rmtree(next(node.folder.glob("*.damaged-*")))
    assert node.start().terminate() == 0


def _fill(directory, copies):
    first, original, restored = map(copies.new_node, ("first", "original", "restored"))
    copies.write(first, "common")
    launcher.run("metadata", "export", directory / "export.jsonl", "-c", first.config_path)
    first.root.rename(original.root)
    launcher.run("metadata", "import", directory / "export.jsonl", "-c", original.config_path)
    assert original.start().terminate() == 0
    copies.back_up(original, "--exclude-s3")
    _salvage(original)
    copies.back_up(original)

    launcher.run("restore", copies.offsite, directory / "downloads", "-c", restored.config_path)
    copies.write(restored, "restored")
    copies.back_up(restored)
    copies.back_up(restored.start(), "--cluster")
    assert restored.terminate() == 0
    copies.write(original, "original")
    copies.back_up(original, status=1)
    copies.back_up(original, "--take-over")
    copies.back_up(restored, status=1)

    launcher.run("backup", directory / "damaged", "-c", restored.config_path)
    (blob := min(directory.glob("damaged/*Z/blobs/*/*"))).unlink()  # It is a hard link to the node's blob.
    blob.write_bytes(b"damage")
    launcher.run("backup", "--verify", directory / "damaged", status=1)
    unusable = str(directory / "export.jsonl/backups")
    launcher.run("backup", unusable, "-c", restored.config_path, variables={"BACKUP_DIRECTORY": unusable}, status=1)


def record_backup_lines(path):
    """Create the archive."""
    print(f"Recording {path.name}", flush=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-")))
        create_repository(directory / "repository", PASSWORD)
        restic, copies = Restic(use_repository(directory), seconds=120), Copies(directory, stack)
        _fill(directory, copies)
        snapshots = [
            {"id": each["id"], "tags": each["tags"]} for each in json.loads(restic.run("snapshots", "--json"))
        ]
        for name, value in (("snapshots.json", snapshots), ("clients.json", {"auth": copies.auth})):
            (directory / name).write_text(json.dumps(value, indent=1) + "\n")
        for file in (*directory.glob("*/config.yaml"), *directory.glob("*/daemon.log")):
            file.unlink()
        remove_own_path(directory)
        save(path, dump_files(directory, ARCHIVED))
