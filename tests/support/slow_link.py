"""
A TCP proxy that imitates a long-distance link on loopback. It runs in its own process.

A new connection costs one round trip. All connections share the bandwidth of each direction, and each has at most
4 MiB unacknowledged, like Linux's default. There is no slow start and no loss, so a real link is never faster.
"""

import asyncio
import contextlib
import socket
import subprocess
import sys
import time

from tests.support.forking import die_with_parent

_HOST = "127.0.0.1"
_MAX_UNACKNOWLEDGED_BYTES = 4 << 20


@contextlib.contextmanager
def slow_link(port, round_trip_ms=80, megabits=1000):
    """Yield a port on loopback whose connections reach ``port`` through the link."""
    with socket.create_server((_HOST, 0), backlog=1024) as listener:
        arguments = map(str, (listener.fileno(), port, round_trip_ms / 1000, megabits * 125_000))
        command = [sys.executable, "-m", __name__, *arguments]
        process = subprocess.Popen(command, pass_fds=[listener.fileno()], preexec_fn=die_with_parent)
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.wait()


class _Direction:
    """One direction of the link."""

    def __init__(self, round_trip, bytes_per_second):
        self._delay = round_trip / 2
        self._rate = bytes_per_second
        self._window = min(_MAX_UNACKNOWLEDGED_BYTES, 2 * bytes_per_second * round_trip)
        self._free_at = 0.0
        self.packet_bytes = int(min(256 << 10, max(4096, bytes_per_second / 200)))

    async def carry(self, reader, writer):
        """Deliver one connection's data until its sender closes it."""
        packets, acknowledgments = asyncio.Queue(), asyncio.Queue()
        sending = asyncio.create_task(self._send(reader, packets, acknowledgments))
        try:
            while True:
                arrival, data = await packets.get()
                await _sleep_until(arrival)
                if not data:
                    writer.write_eof()
                    return
                writer.write(data)
                await writer.drain()
                acknowledgments.put_nowait((time.monotonic() + self._delay, len(data)))
        finally:
            sending.cancel()

    async def _send(self, reader, packets, acknowledgments):
        unacknowledged = 0
        with contextlib.suppress(OSError):
            while data := await reader.read(self.packet_bytes):
                self._free_at = max(self._free_at, time.monotonic()) + len(data) / self._rate
                packets.put_nowait((self._free_at + self._delay, data))
                unacknowledged += len(data)
                while unacknowledged >= self._window:
                    arrival, count = await acknowledgments.get()
                    await _sleep_until(arrival)
                    unacknowledged -= count
        packets.put_nowait((time.monotonic() + self._delay, b""))


async def _sleep_until(moment):
    if (seconds := moment - time.monotonic()) > 0:
        await asyncio.sleep(seconds)


async def _serve(listener, port, round_trip, bytes_per_second):
    up, down = _Direction(round_trip, bytes_per_second), _Direction(round_trip, bytes_per_second)

    async def connect(reader, writer):
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.sleep(round_trip)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(_HOST, port, limit=down.packet_bytes)
            with contextlib.closing(far_writer):
                await asyncio.gather(up.carry(reader, far_writer), down.carry(far_reader, writer))

    server = await asyncio.start_server(connect, sock=listener, limit=up.packet_bytes, backlog=1024)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(_serve(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]), *map(float, sys.argv[3:])))
