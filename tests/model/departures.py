"""A client that writes one path again and again through any node, and leaves each time without waiting."""

from callfs.errors import CallFSError, FileNotFound
from callfs.fs.types import MoveRequest
from callfs.runtime.requesters import ClientLeft
from tests.model.properties import digests_of
from tests.support.engine import ADMIN, MAX_SIZE, as_write, outcome
from tests.support.requesters import Visit

_PATH = "/live/playlist"
_ROUNDS = 3


class Departures:
    """The last request decides, in whatever order the nodes finish them."""

    def __init__(self, cluster, properties, clients):
        self._cluster, self._properties, self._clients = cluster, properties, clients

    async def run(self):
        cluster, random = self._cluster, self._cluster.random
        await self._clients.write("/live/segment", 40)
        self._properties.lost_response = None  # that write's fault may have come too late for it
        for _ in range(_ROUNDS):
            requests = []
            for _ in range(random.randint(2, 4)):
                cluster.scheduler.jump(0.001)
                requests.append(self._write() if random.random() < 0.8 else await self._vacate())
                await cluster.scheduler.run_steps(random.randrange(random.choice((1, 10, 40))))
            await self._check([each for each in requests if each is not None])

    def _session(self):
        return self._cluster.random.choice(self._cluster.up_nodes()).server.filesystem.session(ADMIN)

    def _write(self):
        cluster, session = self._cluster, self._session()
        data = cluster.random.randbytes(cluster.random.choice((40, 20_001)))
        cluster.log(f"write {len(data)} bytes to {_PATH}, and leave")
        visit = Visit(cluster.clock, lambda: outcome(session.write(_PATH, *as_write(data, max_size=MAX_SIZE))))
        visit.close()
        return visit.done, data

    async def _vacate(self):
        """Delete or rename the file, and wait for that. It changes nothing if there is no file yet."""
        cluster, session = self._cluster, self._session()
        cluster.log(f"vacate {_PATH}")

        async def vacate():
            if cluster.random.random() < 0.5:
                return await session.remove(_PATH)
            await session.move(MoveRequest(source=_PATH, destination="/live/old"))
            return await session.remove("/live/old")

        result = await cluster.finish(Visit(cluster.clock, lambda: outcome(vacate())).done)
        assert isinstance(result, FileNotFound) or not isinstance(result, Exception), result
        return None if isinstance(result, FileNotFound) else (None, None)

    async def _check(self, requests):
        contents, error = self._clients.contents, None
        for done, data in requests:
            result = None if done is None else await self._cluster.finish(done)
            error = result if isinstance(result, Exception) else None
            if error is None:
                contents.pop(_PATH, None)
                contents |= {} if data is None else {_PATH: data}
            assert error is None or isinstance(error, CallFSError), error
        # A request that has waited for long ends with its client.
        assert error is None or isinstance(error, ClientLeft), f"the last write was refused: {error!r}"
        assert await self._properties.digests() == digests_of(contents), "an earlier request has undone a later one"
