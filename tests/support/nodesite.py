"""The routes that administer nodes, on a real site over several nodes in one process."""

import json
import secrets
import time
from functools import partial
from typing import Any

from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort
from twisted.internet.threads import deferToThread

from callfs.auth.authenticator import ApiKeys
from callfs.jobs.redundancy.monitor import Monitor
from callfs.jobs.redundancy.walker import Walker
from callfs.metadata.commands import RegisterInstance
from callfs.storage.cluster_state import read_cluster
from callfs.web.credentials import RequestAuthenticator
from callfs.web.front_end import RestFrontEnd
from callfs.web.internal.nodes import NodeResource
from callfs.web.internal.redundancy import RedundancyResource
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.site import CallFSSite
from tests.support import unguarded
from tests.support.engine import NODE
from tests.support.http import Answer, Client
from tests.support.memory import transfer_memory
from tests.support.nodes import NODES, NodesCase
from tests.support.site import Counted

SECRET, API_KEY = "internal-secret-0123456789", "alice-key-0123456789"


class NodeSiteCase(NodesCase):
    """The first of three registered nodes is served on 127.0.0.1; requests are made in threads."""

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        for name in NODES:
            await self.register(name)
        await self.finish_walks()
        metadata: Any = self.store
        self.reconciler = self.make_reconciler()
        context = self.context_of()
        monitor = Monitor(context, self.reconciler, lambda: None)
        await self.serve(
            NodeResource(self.filesystem, metadata, partial(read_cluster, context), self.reconciler.retry_now),
            RedundancyResource(context, monitor, self.reconciler, self.make_scrubber()),
        )

    async def register(self, name: str, silent_seconds: float = 3600.0) -> None:
        """A node announced itself so long ago."""
        at = self.now() - int(silent_seconds * 1_000_000)
        await self.store.apply(
            RegisterInstance(at=at, instance_id=name, root_id=f"root of {name}", api_endpoint=f"http://{name}")
        )

    async def finish_walks(self) -> None:
        """Bring all goals up to date, as the nodes' reconcilers do."""
        for name in NODES:
            await Walker(self.context_of(name), lambda: False).run()

    async def serve(self, *resources: object) -> None:
        """Serve these routes."""
        reactor: Any = global_reactor
        keys = ApiKeys(b"pepper", {"alice": [API_KEY]}, internal_secrets=[SECRET])
        self.site = CallFSSite(
            list(resources),
            settings=SiteSettings(),
            authenticate=RequestAuthenticator(unguarded.authenticator(keys)).authenticate,
            metrics=Counted(),
            reactor=reactor,
            now=lambda: time.time_ns() // 1000,
            pool=None,
            token_bytes=secrets.token_bytes,
            front_ends=[RestFrontEnd()],
            memory=transfer_memory(),
        )
        self.site.ready = True
        port: IListeningPort = reactor.listenTCP(0, self.site, interface="127.0.0.1")
        self.address = ("127.0.0.1", port.getHost().port)  # type: ignore[attr-defined]
        self.url = f"http://127.0.0.1:{self.address[1]}"
        self.addCleanup(self._end, port)

    async def _end(self, port: IListeningPort) -> None:
        stopped = port.stopListening()
        if isinstance(stopped, Deferred):
            await stopped
        await self.site.stop(0)

    def ask(self, method: str, target: str, body: Any = None, key: str | None = SECRET) -> Deferred[Answer]:
        """One request on a connection of its own; a body that is no bytes goes as JSON."""

        def run() -> Answer:
            client = Client(self.address, key)
            try:
                data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
                return client.request(method, target, data)
            finally:
                client.close()

        return deferToThread(run)


__all__ = ["API_KEY", "NODE", "SECRET", "NodeSiteCase"]
