"""
A TCP proxy on loopback that cuts one connection.

It parses no protocol. It counts the bytes that travel in the direction of the file, over all connections, and cuts
the connection that reaches a given offset. Other connections, and all later ones, are undisturbed.
"""

import asyncio
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

ENDINGS = ("fin", "reset", "half-open")
"""How a connection is cut. ``half-open`` resets the client's side only, and tells the server nothing."""

_CHUNK_BYTES = 256 * 1024
_SERVER_CLOSE_SECONDS = 10


@dataclass(frozen=True)
class Fault:
    """
    Where and how to cut.

    :ivar offset: the number of bytes that pass in the direction of the file before the fault starts.
    :ivar delay_seconds: the time from then to the cut. Meanwhile only the receiver's replies pass.
    :ivar drains: during the delay, pass only the sender's bytes instead.
    :ivar is_committed: if given, pass everything, and cut in place of the first reply after the offset at which
        this function returns true.
    :ivar on_cut: called just before the cut. The proxy stands still until it returns.
    """

    offset: int
    ending: str = "reset"
    delay_seconds: float = 0
    drains: bool = False
    is_committed: Callable[[], bool] | None = None
    on_cut: Callable[[], object] | None = None


class Proxy:
    """
    A context manager that forwards :attr:`port` to a server's port.

    :param direction: ``upload`` or ``download``.
    :ivar server_address: where new connections lead. A test may change it.
    :ivar fired: set once the connection has been cut.
    :ivar bursts: the sizes of the runs of bytes that the sender sent without a reply in between.
    """

    def __init__(self, server_port, direction="upload", fault=None, host="127.0.0.1"):
        self.server_address = (host, server_port)
        self.fired = threading.Event()
        self.bursts = [0]
        self._is_upload = direction == "upload"
        self._fault = fault
        self._passed_bytes = 0
        self._victim = None
        self._connections = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self):
        self._accepting = self._loop.create_task(self._accept())
        self._thread.start()
        return self

    def __exit__(self, *_):
        """Close all connections, and wait until the server has closed those that were half open."""
        try:
            asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def cut(self, ending="reset"):
        """Cut every open connection now."""
        for connection in list(self._connections):
            asyncio.run_coroutine_threadsafe(connection.cut(ending), self._loop).result()

    async def _accept(self):
        while True:
            client, _ = await self._loop.sock_accept(self._listener)
            try:
                server = socket.create_connection(self.server_address)
            except ConnectionError:
                _reset(client)
                continue
            connection = _Connection(client, server)
            self._connections.append(connection)
            sender, receiver = (client, server) if self._is_upload else (server, client)
            connection.forward(sender, receiver, self._filter_sent)
            connection.forward(receiver, sender, self._filter_reply)

    def _filter_sent(self, connection, data):
        """Return the part of the sender's bytes that passes."""
        fault, start = self._fault, self._passed_bytes
        self._passed_bytes += len(data)
        self.bursts[-1] += len(data)
        if connection is self._victim:
            return data if fault.drains else b""
        if not self._is_due() or fault.is_committed:
            return data
        self._start_cut(connection)
        return data if fault.drains else data[: fault.offset - start]

    def _filter_reply(self, connection, data):
        """Return the part of the receiver's bytes that passes."""
        fault = self._fault
        if self.bursts[-1]:
            self.bursts.append(0)
        if self._is_due() and fault.is_committed and fault.is_committed():
            self._start_cut(connection)
        if connection is self._victim and (fault.drains or fault.is_committed):
            return b""
        return data

    def _is_due(self):
        return self._fault is not None and self._victim is None and self._passed_bytes >= self._fault.offset

    def _start_cut(self, connection):
        async def cut():
            await asyncio.sleep(self._fault.delay_seconds)
            if self._fault.on_cut is not None:
                self._fault.on_cut()
            await connection.cut(self._fault.ending)
            self.fired.set()

        self._victim = connection
        self._cutting = self._loop.create_task(cut())

    async def _close(self):
        await _cancel([self._accepting])
        self._listener.close()
        if self._victim is not None:
            await self._cutting
        for connection in self._connections:
            await connection.close()


class _Connection:
    """The two sockets of a forwarded connection."""

    def __init__(self, client, server):
        self._client, self._server = client, server
        self._loop = asyncio.get_running_loop()
        self._tasks = []
        self._ending = None
        for each in (client, server):
            each.setblocking(False)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def forward(self, source, target, filter_bytes):
        async def pump():
            with suppress(OSError):
                while data := await self._loop.sock_recv(source, _CHUNK_BYTES):
                    with suppress(OSError):  # the other direction reports that the target is gone
                        await self._loop.sock_sendall(target, filter_bytes(self, data))
                    await asyncio.sleep(0)  # a socket that is always ready would starve the other tasks
            with suppress(OSError):
                target.shutdown(socket.SHUT_WR)

        self._tasks.append(self._loop.create_task(pump()))

    async def cut(self, ending):
        if self._ending is not None:
            return
        self._ending = ending
        await _cancel(self._tasks)
        if ending == "fin":
            self._tasks = [self._loop.create_task(self._finish(each)) for each in (self._client, self._server)]
            return
        _reset(self._client)
        if ending == "reset":
            _reset(self._server)

    async def close(self):
        await _cancel(self._tasks)
        with self._client, self._server:
            if self._ending == "half-open":
                await asyncio.wait_for(self._finish(self._server), _SERVER_CLOSE_SECONDS)

    async def _finish(self, peer):
        """Send FIN, and read until the peer closes. Closing with unread bytes would send RST."""
        with suppress(OSError):
            peer.shutdown(socket.SHUT_WR)
            while await self._loop.sock_recv(peer, _CHUNK_BYTES):
                pass


def _reset(peer):
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    peer.close()


async def _cancel(tasks):
    """Stop tasks, and raise the error of one that had failed."""
    for task in tasks:
        task.cancel()
    for task in tasks:
        with suppress(asyncio.CancelledError):
            await task
