"""The responses to a client that streams uploads without waiting."""

import select
import socket
from contextlib import closing

from callfs.errors import PermissionDenied
from callfs.web.messages import Response
from callfs.web.server.http import held_responses
from tests.support.http import Wire
from tests.support.site import SiteCase
from tests.support.waiting import eventually

LARGE = b"x" * 4000
_HEAD = b"%b /v1/files/%b HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer user\r\n"


def upload(name):
    return _HEAD % (b"PUT", name) + b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"


def download(name):
    return _HEAD % (b"GET", name) + b"\r\n"


def read(wire, count):
    return [
        answer.body if answer.status == 200 else answer.status
        for answer in (wire.read_answer() for _ in range(count))
    ]


class HeldResponsesTests(SiteCase):
    async def begin(self, pause_seconds=3600):
        """Serve requests. Return a function that a client calls to wait until one has started."""
        self.patch(held_responses, "PAUSE_SECONDS", pause_seconds)
        paths = []

        async def respond(request):
            paths.append(request.path)
            await request.body.read(100)
            if request.path == "/refused":
                raise PermissionDenied("not yours")
            return Response(body=LARGE if request.path == "/large" else request.path.encode())

        await self.serve(respond)
        return lambda path: eventually(lambda: path in paths)

    async def test_nothing_is_sent_until_the_client_has_closed(self):
        wait_for = await self.begin()

        def client(wire):
            wire.send(upload(b"a") + upload(b"refused") + upload(b"b"))
            for name in ("c", "d"):
                wire.send(upload(name.encode()))
                wait_for(f"/{name}")
            assert select.select([wire.socket], [], [], 0)[0] == []
            wire.socket.shutdown(socket.SHUT_WR)
            return read(wire, 5)

        assert await self.talk(client) == [b"/a", 403, b"/b", b"/c", b"/d"]

    async def test_a_client_that_pauses_gets_them(self):
        await self.begin(0.01)

        def client(wire):
            wire.send(upload(b"a") + upload(b"b") + upload(b"c")[:-3])
            first = read(wire, 2)
            wire.send(upload(b"c")[-3:])
            return first + read(wire, 1)

        assert await self.talk(client) == [b"/a", b"/b", b"/c"]

    async def test_other_clients_and_requests_do_not_wait(self):
        await self.begin()

        def client(wire):
            wire.send(upload(b"a") + b"\r\n")
            alone = read(wire, 1)
            wire.send(upload(b"b") + upload(b"c") + download(b"d"))
            return alone + read(wire, 3)

        assert await self.talk(client) == [b"/a", b"/b", b"/c", b"/d"]

    async def test_a_refused_client_cannot_make_the_server_hold_anything(self):
        await self.begin()
        assert await self.talk(lambda wire: wire.send(upload(b"refused") * 2) or read(wire, 2)) == [403, 403]

    async def test_the_largest_holder_gives_way(self):
        wait_for = await self.begin()
        self.patch(held_responses, "MAX_HELD_BYTES", 20_000)

        def client(wire):
            wire.send(upload(b"large") * 4 + upload(b"end"))
            wait_for("/end")
            with closing(Wire(self.address)) as other:
                other.send(upload(b"large") * 2 + upload(b"last"))
                wait_for("/last")
                assert select.select([other.socket], [], [], 0)[0] == []
                return read(wire, 4)

        assert await self.talk(client) == [LARGE] * 4
