"""Runs the rewrite in batches, each with the space that the nodes can spare at that moment."""

import os
import time
from dataclasses import dataclass, field
from pathlib import Path

import click

from callfs.cli.encryption.nodes import ROUTES, ask_nodes
from callfs.cli.encryption.report import count_usage
from callfs.cli.output import show_progress
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.jobs.health.last_backup import read_backups
from callfs.offline.backup import space
from callfs.offline.generation import BLOBS
from callfs.runtime.disk_space import free_bytes
from callfs.runtime.quantities import count_text, size_text

_MAX_PASSES = 10
_POLL_SECONDS = 1.0
_COLLECTION_SECONDS = 300.0
"""How long a node may take to delete the blobs that are due."""


def check_backup_room(config: Config, client: DaemonClient) -> None:
    """Raise ``DaemonFailure`` if this node's next backup would not fit. It copies every rewritten blob again."""
    # A cluster backup names its content by digest, which a rewrite does not change.
    recorded = [each for each in read_backups(config) if each.scope == "node" and os.path.isdir(each.destination)]
    if not recorded or (root := config.backend.localfs_root_path) is None:
        return
    directory = Path(max(recorded, key=lambda each: (each.is_external, each.at)).destination).parent
    outdated = sum(
        each["bytes"] for each in count_usage(client) if each["is_outdated"] and each["location"] == "disks"
    )
    needed = min(outdated, space.tree_bytes(root / BLOBS))  # the count includes the other nodes
    if needed > free_bytes(directory):
        advice = space.advise(directory, config.instance_discovery.instance_id, needed)
        raise DaemonFailure(
            f"the next backup would need {size_text(needed)}, but the backup disk of {directory} has "
            f"{space.describe(directory)}; {advice.text}. Nothing was rewritten. To rewrite anyway, add --force"
        )


@dataclass
class Rewrite:
    """
    One run of the rewrite.

    :ivar files: the number of files that it has rewritten.
    :ivar bytes: the size of their new copies and shards.
    :ivar failed: the reason for each file that the last pass skipped, by path.
    """

    config: Config
    client: DaemonClient
    keep_seconds: int
    files: int = 0
    bytes: int = 0
    failed: dict[str, str] = field(default_factory=dict)
    _unavailable: set[str] = field(default_factory=set)

    def run(self) -> None:
        """Repeat passes until one changes nothing, because a repair can move a file behind the cursor."""
        for _ in range(_MAX_PASSES):
            before, self.failed, self._unavailable = self.files, {}, set()
            if not (total := sum(each["blobs"] for each in count_usage(self.client) if each["is_outdated"])):
                break
            self._run_pass(total)
            if self.files == before:
                break
        while not self.keep_seconds and (count := self.client.post(f"{ROUTES}/delete-kept", {})["deleted"]):
            click.echo(f"Deleted {count_text(count, 'object')} that an earlier rewrite kept in the bucket.")

    def _run_pass(self, total: int) -> None:
        after: str | None = ""
        progressed_at, waited_for = time.monotonic(), None
        with show_progress("Rewriting", total, time.monotonic) as progress:
            while after is not None:
                may_wait = (
                    time.monotonic() - progressed_at < self.config.backend.garbage_delay + _COLLECTION_SECONDS
                )
                request = {"after": after, "keep_seconds": self.keep_seconds, "may_wait": may_wait}
                batch = self.client.post(f"{ROUTES}/rewrite", request | {"spare_bytes": self._spare_bytes()})
                self.files += batch["files"]
                self.bytes += batch["bytes"]
                self.failed |= dict(batch["failed"])
                progress.step(batch["blobs"])
                after = batch["after"]
                if batch["files"]:
                    progressed_at = time.monotonic()
                elif (node := batch["waits_for"]) is not None:
                    if node != waited_for:
                        click.echo(
                            f"Waiting for node {node} to delete replaced blobs, for lack of space.", err=True
                        )
                    waited_for = node
                    time.sleep(_POLL_SECONDS)

    def _spare_bytes(self) -> dict[str, int]:
        responses, errors = ask_nodes(self.config, self.client, "space", {}, self._unavailable)
        self._unavailable |= errors.keys()
        return {name: each["spare_bytes"] for name, each in responses.items() if each["spare_bytes"] is not None}
