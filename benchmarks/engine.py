"""Drives a metadata store through the file system engine, as requests do, for the store benchmarks."""

from __future__ import annotations

import time
from secrets import token_bytes
from typing import Any

from twisted.internet.defer import Deferred

from callfs.fs.filesystem import Filesystem, Upload
from callfs.fs.settings import EngineSettings
from callfs.locks.local import LocalLocks
from callfs.metadata.commands import Written
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal
from callfs.telemetry.metrics import Metrics
from tests.support.memory_backend import MemoryBackend

CLIENT = Principal("alice")


class EngineAdapter:
    """
    An adapter that makes the two measured store calls through a file system with an in-memory backend.

    A lookup does the same work as HEAD. A creation does the same work as POST with a small body: it stages and
    commits a blob, locks the path, and applies the store command, which checks permissions and conflicts. The body
    is empty because only metadata operations are measured.
    """

    def __init__(self, store: IMetadataStore, reactor: Any) -> None:
        self.store_id = store.store_id
        self._filesystem = Filesystem(
            metadata=store,
            backends={"localfs": MemoryBackend(now=_now, name="localfs")},
            locks=LocalLocks(reactor),
            settings=EngineSettings(instance_id="node-1"),
            now=_now,
            clock=reactor,
            token_bytes=token_bytes,
            metrics=Metrics(),
            link_secrets=[b"not used"],
        )

    def get(self, path: str) -> Deferred[Inode]:
        """Look up a path."""
        return Deferred.fromCoroutine(self._filesystem.stat(CLIENT, path))

    def create(self, path: str) -> Deferred[Written]:
        """Create a file."""
        upload = Upload(body=b"", max_size=0, declared_size=0)
        return Deferred.fromCoroutine(self._filesystem.create_file(CLIENT, path, upload))


def _now() -> int:
    return time.time_ns() // 1000
