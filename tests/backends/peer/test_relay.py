"""A large blob of another node on its way through this one to a client."""

import hashlib
import os
import re
import secrets
import socket
import time
from types import SimpleNamespace
from typing import Any, cast

from twisted.internet import reactor
from twisted.internet.defer import Deferred, succeed
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase
from zope.interface import implementer

from callfs.backends.interfaces import BlobStat, DetachedSocket, IBlobBackend, IBlobReader, ISocketReader
from callfs.backends.peer.backend import PeerBackend
from callfs.backends.peer.circuit_breaker import BreakerSettings
from callfs.model import BlobRef, LocalPlacement, S3Placement
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.content.read import open_blob
from callfs.storage.settings import EngineSettings
from callfs.web.server.http.context import SiteSettings
from tests.backends.peer.support import (
    BEARER,
    HERE,
    THERE,
    Holder,
    Observed,
    Script,
    ScriptedPeer,
    make_peers,
    moment,
)
from tests.backends.s3.support import wall_clock
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, content, new_id, put
from tests.support import unguarded
from tests.support.damage import blob_path, flip
from tests.support.descriptors import open_descriptors
from tests.support.engine import Counts
from tests.support.http import Wire
from tests.support.memory_backend import MemoryBackend

SIZE = 24 * MIB
DATA = content(SIZE)
_RANGE = re.compile(rb"range: *bytes=(\d+)-", re.IGNORECASE)

CREDENTIALS = "".join(f"{name}: {value}\r\n" for name, value in BEARER.items())


def get(address: tuple[str, int], blob_id: str, more: str = "") -> Deferred[tuple[bytes, bytes]]:
    """The head of an answer, and as much of its body as comes."""

    def run() -> tuple[bytes, bytes]:
        with socket.create_connection(address, timeout=30) as connection:
            lines = f"Host: x\r\nConnection: close\r\n{CREDENTIALS}{more}"
            connection.sendall(f"GET /v1/internal/blobs/{blob_id} HTTP/1.1\r\n{lines}\r\n".encode())
            pieces = []
            try:
                while piece := connection.recv(1 << 18):
                    pieces.append(piece)
            except ConnectionResetError:
                pass
        head, _, body = b"".join(pieces).partition(b"\r\n\r\n")
        return head, body

    return deferToThread(run)


class _Case(TestCase):
    timeout = 60

    async def through(
        self,
        url: str,
        timeout_seconds: float = 5.0,
        breaker: BreakerSettings | None = None,
        settings: SiteSettings | None = None,
    ) -> tuple[str, int]:
        """The address of a node that has the blobs of the one at ``url``."""
        self.observed = Observed()
        self.peers = make_peers(
            self, {THERE: url}, observer=self.observed, timeout_seconds=timeout_seconds, breaker=breaker
        )
        blobs: Any = await self.peers.blobs(THERE)
        assert isinstance(blobs, PeerBackend)
        self.front = Holder(self, blobs, instance_id=HERE, settings=settings)
        return self.front.address


class RelayTests(_Case):
    """From a real node."""

    async def start(self) -> tuple[str, tuple[str, int]]:
        """A blob, and where to get it."""
        backend = make_local(self)
        self.holder = Holder(self, backend)
        return await put(backend, DATA), await self.through(self.holder.url)

    async def test_whole(self) -> None:
        """It arrives byte for byte, and nothing stays open behind it."""
        blob_id, address = await self.start()
        await get(address, blob_id)
        before = len(open_descriptors())
        for _ in range(3):
            head, body = await get(address, blob_id)
            assert head.startswith(b"HTTP/1.1 200 ")
            assert body == DATA
        while len(open_descriptors()) > before:
            await moment()
        assert self.observed.failures == []

    async def test_reader_behind_large_buffers(self) -> None:
        """A client that takes MiB at once, and then nothing for several times the limits, gets everything."""
        settings = SiteSettings(write_timeout_seconds=0.2, min_read_rate=4 * MIB)
        backend = make_local(self)
        blob_id = await put(backend, DATA)
        _, port = await self.through(Holder(self, backend, settings=settings).url, settings=settings)

        def client() -> bytes:
            with Wire(("127.0.0.1", port), receive_buffer_bytes=65536) as wire:
                wire.send_request("GET", f"/v1/internal/blobs/{blob_id}", BEARER)
                wire.read_head()
                received = wire.read_exactly(8 * MIB)
                time.sleep(1)
                return received + wire.read_exactly(SIZE - len(received))

        assert await deferToThread(client) == DATA
        assert self.observed.failures == []

    async def test_ranges(self) -> None:
        """So does any large range of it, and several in one answer."""
        blob_id, address = await self.start()
        for start, end in ((0, 5 * MIB), (1, SIZE - 1), (7 * MIB + 3, SIZE), (SIZE - 4 * MIB, SIZE)):
            head, body = await get(address, blob_id, f"Range: bytes={start}-{end - 1}\r\n")
            assert head.startswith(b"HTTP/1.1 206 ")
            assert body == DATA[start:end]
        last = SIZE - 5 * MIB
        _, body = await get(address, blob_id, f"Range: bytes=0-{5 * MIB - 1},{last}-\r\n")
        assert DATA[: 5 * MIB] in body
        assert DATA[last:] in body
        assert self.observed.failures == []

    async def test_many_at_once(self) -> None:
        """Many at the same time don't get into each other's way."""
        blob_id, address = await self.start()
        for answer in [get(address, blob_id) for _ in range(6)]:
            assert (await answer)[1] == DATA

    async def test_a_client_that_goes_away(self) -> None:
        """When the client goes in the middle, the transfer from the other node ends, too."""
        blob_id, address = await self.start()
        before = len(open_descriptors())
        with socket.create_connection(address) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
            lines = f"Host: x\r\n{CREDENTIALS}"
            connection.sendall(f"GET /v1/internal/blobs/{blob_id} HTTP/1.1\r\n{lines}\r\n".encode())
            await deferToThread(connection.recv, 100_000)
            await moment(0.1)
        while len(self.holder.ended()) < 2 or not self.front.ended():
            await moment()
        while len(open_descriptors()) > before + 2:  # what is kept for the next request, at either end
            await moment()

    async def test_a_reader_alone(self) -> None:
        """What is handed over goes on where the reads ended; a read afterwards begins anew."""
        blob_id, _ = await self.start()
        blobs: Any = await self.peers.blobs(THERE)
        reader = await blobs.open(blob_id)
        assert reader.detach_socket(5, 1000) is None
        assert await reader.read(0, 1000) == DATA[:1000]
        handed = reader.detach_socket(1000, SIZE - 1000)
        assert isinstance(handed, DetachedSocket)
        position = 1000 + len(handed.buffered)
        assert handed.buffered == DATA[1000:position]
        duplicate = socket.socket(fileno=os.dup(handed.descriptor))
        duplicate.setblocking(True)
        following = await deferToThread(duplicate.recv, 1000)
        duplicate.close()
        assert following == DATA[position : position + len(following)]
        assert reader.detach_socket(position, 1000) is None
        assert await reader.read(2 * MIB, 1000) == DATA[2 * MIB : 2 * MIB + 1000]
        reader.close()
        assert reader.detach_socket(0, 1000) is None


class _BrokenCase(_Case):
    """A node that fails in the middle."""

    def script(self, end: Any, times: int) -> Any:
        """Answers with 10 MiB, and then does ``end``; so many times, then as it should."""
        self.asked = 0

        def script(script: Script) -> None:
            if script.received.startswith(b"HEAD"):
                script.again()
                script.answer(
                    "200 OK",
                    {
                        "Content-Length": str(SIZE),
                        "X-CallFS-Size": str(SIZE),
                        "X-CallFS-MTime": "2026-01-01T00:00:00Z",
                    },
                )
                return
            self.asked += 1
            found = _RANGE.search(script.received)
            start = int(found[1]) if found else 0
            headers = {"Content-Length": str(SIZE - start), "X-CallFS-Verified": "true"}
            if found:
                headers["Content-Range"] = f"bytes {start}-{SIZE - 1}/{SIZE}"
            breaks = self.asked <= times
            body = DATA[start : start + 10 * MIB if breaks else SIZE]
            script.answer("206 Partial Content" if found else "200 OK", headers, body)
            if breaks:
                end(script)

        return script


class BrokenRelayTests(_BrokenCase):
    """From a node that fails in the middle."""

    async def answered(self, end: Any, times: int) -> tuple[bytes, bytes]:
        """What a client gets."""
        peer = ScriptedPeer(self, self.script(end, times))
        return await get(await self.through(peer.url, timeout_seconds=0.5), new_id())

    async def test_cut_once(self) -> None:
        """When the connection is cut, the rest is asked for once, and the client gets all."""
        for end in (lambda script: script.wire.loseConnection(), lambda script: None):
            _, body = await self.answered(end, 1)
            assert body == DATA
            assert self.asked == 2
            assert self.observed.failures == [(THERE, "cut")]

    async def test_not_held_against_the_node(self) -> None:
        """
        A cut may be the doing of a client that reads slowly: also where one failure is enough to spare a node the
        rest is asked for.
        """
        peer = ScriptedPeer(self, self.script(lambda script: script.wire.loseConnection(), 1))
        breaker = BreakerSettings(threshold=1, initial_delay_seconds=60.0)
        _, body = await get(await self.through(peer.url, timeout_seconds=0.5, breaker=breaker), new_id())
        assert body == DATA

    async def test_cut_again(self) -> None:
        """When it is cut again, so is the client's answer: it is shorter than announced, and says nothing wrong."""
        head, body = await self.answered(lambda script: script.wire.loseConnection(), 2)
        assert f"Content-Length: {SIZE}".encode() in head
        assert 10 * MIB <= len(body) < SIZE
        assert DATA.startswith(body)
        assert self.asked == 2

    async def test_silent_for_good(self) -> None:
        """A node that falls silent twice cuts the answer within twice the time limit."""
        _, body = await self.answered(lambda script: None, 2)
        assert len(body) < SIZE
        assert DATA.startswith(body)
        assert self.observed.failures == [(THERE, "cut"), (THERE, "timeout")]


@implementer(IBlobBackend)
class Copies:
    """A blob with a copy on another node and, behind that, one in memory; as the engine opens it."""

    name = "localfs"

    def __init__(self, peers: Any) -> None:
        self.second = MemoryBackend(now=wall_clock, name="s3")
        self.metrics = Counts()
        self._storage = unguarded.storage_context(
            metadata=cast(
                Any,
                SimpleNamespace(
                    get_by_blob=lambda _: succeed(None), get=lambda _: succeed(SimpleNamespace(headers=None))
                ),
            ),
            backends={"s3": self.second},
            peers=peers,
            settings=EngineSettings(instance_id=HERE, file_op_timeout_seconds=5.0),
            now=wall_clock,
            clock=cast(Any, reactor),
            token_bytes=secrets.token_bytes,
            metrics=self.metrics,
        )

    @returns_deferred
    async def open(self, blob_id: str) -> IBlobReader:
        """See :meth:`IBlobBackend.open`."""
        sha256 = hashlib.sha256(DATA).digest()
        (second,) = await self.second.list_blobs()
        replica = BlobRef(second.id, SIZE, sha256, S3Placement())
        blob = BlobRef(blob_id, SIZE, sha256, LocalPlacement(THERE), replicas=(replica,))
        return await open_blob(self._storage, "/f", blob)

    def stat(self, blob_id: str) -> Deferred[BlobStat]:
        """See :meth:`IBlobBackend.stat`."""
        return succeed(BlobStat(blob_id, SIZE, 0))


class SecondCopyTests(_BrokenCase):
    """Of a file that has a second copy."""

    async def copies(self, url: str, timeout_seconds: float = 0.5) -> Copies:
        """A node at which the first copy is at ``url``."""
        await self.through(url, timeout_seconds=timeout_seconds)
        copies = Copies(self.peers)
        await put(copies.second, DATA)
        self.front = Holder(self, copies, instance_id=HERE)
        return copies

    async def test_handed_over(self) -> None:
        """It is passed on by the kernel as well."""
        backend = make_local(self)
        blob_id = await put(backend, DATA)
        copies = await self.copies(Holder(self, backend).url)
        reader = await copies.open(blob_id)
        assert ISocketReader.providedBy(reader)
        await reader.read(0, 1000)
        assert isinstance(cast(Any, reader).detach_socket(1000, SIZE - 1000), DetachedSocket)
        reader.close()
        assert (await get(self.front.address, blob_id))[1] == DATA
        assert copies.metrics.of["error", "engine", "copy_changed"] == 0

    async def test_cut_for_good(self) -> None:
        """When its node is gone in the middle, the second copy goes on with the very next byte."""
        for end in (lambda script: script.wire.loseConnection(), lambda script: None):
            copies = await self.copies(ScriptedPeer(self, self.script(end, 99)).url)
            _, body = await get(self.front.address, new_id())
            assert body == DATA
            assert copies.metrics.of["error", "engine", "copy_changed"] == 1
            # Once more at that byte, and not from the beginning.
            assert self.asked <= 3

    async def test_frozen_in_the_middle(self) -> None:
        """The second copy takes over long before the first one times out."""
        await self.copies(ScriptedPeer(self, self.script(lambda script: None, 99)).url, timeout_seconds=600)
        assert (await get(self.front.address, new_id()))[1] == DATA

    async def test_damaged_in_the_middle(self) -> None:
        """Data is spliced up to the damaged chunk, and the second copy supplies the rest."""
        root = new_folder(self)
        backend = make_local(self, root)
        blob_id = await put(backend, DATA)
        flip(blob_path(root, blob_id), SIZE // 2)
        copies = await self.copies(Holder(self, backend).url, timeout_seconds=5)
        assert (await get(self.front.address, blob_id))[1] == DATA
        assert copies.metrics.of["error", "engine", "blob_checksum_mismatch"] == 1
