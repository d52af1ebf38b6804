"""What a node notices of others when it starts."""

import os
from collections.abc import Iterable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import TestCase

from callfs.backends.localfs.root import DataDirectory
from callfs.config.schema import BackendConfig, Config, MetadataStoreConfig, ServerConfig
from callfs.daemon.startup_checks import IdentityChecks
from callfs.errors import StartupError
from callfs.metadata.commands import RegisterInstance
from tests.backends.support import new_folder
from tests.support.engine import NODE, EngineCase


class TestOthers(EngineCase):
    async def warnings(self, event_name: str = "external_url_guessed", **server: str) -> list[str]:
        """What a node with these settings says when it looks for others."""
        node = SimpleNamespace(store=self.store, instance_id=NODE)
        config = Config(server=ServerConfig(**cast(Any, server)))
        with capturedLogs() as events:
            await IdentityChecks(cast(Any, node), config, cast(Any, None), cast(Any, None)).check_advertised_url()
        return [formatEvent(event) for event in events if event.get("event") == event_name]

    async def register(self, name: str) -> None:
        """A node appears."""
        url = "http://10.0.0.1:8443"
        await self.store.apply(RegisterInstance(at=self.now(), instance_id=name, root_id=None, api_endpoint=url))

    async def test_localhost(self) -> None:
        """A node that tells others that it is at localhost says so, and what to set, as soon as there are any."""
        await self.register(NODE)
        assert await self.warnings() == []
        await self.register("node-2")
        (warning,) = await self.warnings()
        assert "server.external_url" in warning
        assert "http://localhost:8443" in warning

    async def test_known_url(self) -> None:
        """A URL that was set is the operator's choice, and an address that is listened on is one."""
        await self.register("node-2")
        assert await self.warnings(external_url="http://localhost:8443") == []
        assert await self.warnings(listen_addr="10.0.0.2:8443") == []

    async def test_the_url_of_another_node(self) -> None:
        """Two nodes with the URL of their load balancer can't reach each other; the second one to start says so."""
        await self.register("node-2")
        (warning,) = await self.warnings("advertise_url_shared", external_url="http://10.0.0.1:8443")
        assert "node-2" in warning
        assert "instance_discovery.advertise_url" in warning
        assert await self.warnings("advertise_url_shared", external_url="http://10.0.0.2:8443") == []


class TestMissingDisk(TestCase):
    """Where database and files are on one disk that isn't mounted, nothing is left to compare."""

    def setUp(self) -> None:
        self.point = new_folder(self)
        self.root = DataDirectory(self.point / "data", os.urandom)
        self.root.lock()
        self.addCleanup(self.root.unlock)

    def expected_store(self) -> Deferred[str | None]:
        """What a node looks for that has all it knows below the mount point."""
        config = Config(
            backend=BackendConfig(localfs_root_path=self.root.path),
            metadata_store=MetadataStoreConfig(sqlite_path=self.root.path / "callfs.sqlite3"),
        )

        def missing(paths: Iterable[Path]) -> Path | None:
            assert self.root.path in paths
            return self.point

        node = SimpleNamespace(disk=SimpleNamespace(root=self.root), bucket=None, membership=None)
        none = cast(Any, None)
        return IdentityChecks(cast(Any, node), config, none, none, missing).expected_store_id()

    async def test_nothing_is_begun_below_it(self) -> None:
        """An empty store would be ready at once, and every file missing."""
        error = await self.assertFailure(self.expected_store(), StartupError)
        assert f"{self.point} has no data of this node yet and isn't mounted" in str(error)

    async def test_a_node_that_is_there(self) -> None:
        """One that has its files and its database there starts as ever."""
        self.root.adopt("5" * 32)
        assert await self.expected_store() == "5" * 32
