"""HTTP/2 over a real socket: many requests on one connection, and none at the cost of another."""

import contextlib
import subprocess
import time
from collections import Counter
from collections.abc import Callable

import pytest
from h2.errors import ErrorCodes
from h2.events import DataReceived, PingAckReceived, SettingsAcknowledged
from h2.settings import SettingCodes
from twisted.internet.defer import Deferred

from callfs.web.messages import Request, Response
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.http2 import connection
from callfs.web.server.streams import stream
from tests.support import multiplexed
from tests.support.http import Answer
from tests.support.http2 import HTTP2Wire
from tests.support.multiplexed import FILE
from tests.support.site import KEY, SWIFT, Behaviour, SiteCase, echo, hello
from tests.support.waiting import eventually

MIB = 1024 * 1024


def wait_for_end(wire: HTTP2Wire) -> None:
    """Read until the server ends the connection."""
    with contextlib.suppress(EOFError, ConnectionError):
        while True:
            wire.receive()


class RequestTests(multiplexed.RequestTests):
    """Requests and their answers."""

    __test__ = True
    internal_error = ErrorCodes.INTERNAL_ERROR

    async def begin(self, behaviour: Behaviour) -> None:
        """Serve over HTTP/2."""
        await self.serve(behaviour, secure=True)

    def converse[T](self, client: Callable[[HTTP2Wire], T]) -> Deferred[T]:
        """Talk over HTTP/2."""
        return self.talk_http_2(client)

    async def test_expect_continue(self) -> None:
        """A client that waits is asked for its body, by a route that wants it alone."""
        await self.serve(echo, secure=True)

        def client(wire: HTTP2Wire) -> Answer:
            stream = wire.begin("PUT", FILE, {**KEY, "Expect": "100-continue"}, ends=False)
            wire.receive()
            wire.send(stream, b"body", ends=True)
            return wire.read(stream)

        assert (await self.talk_http_2(client)).body == b"body"

    async def test_idle_acknowledgments(self) -> None:
        """SETTINGS and PING are acknowledged on a connection without requests."""
        await self.serve(hello, secure=True)

        def client(wire: HTTP2Wire) -> None:
            wire.connection.ping(bytes(8))
            wire.flush()
            missing: set[type] = {SettingsAcknowledged, PingAckReceived}
            while missing:
                data = wire.socket.recv(65_536)
                assert data
                missing -= set(map(type, wire.connection.receive_data(data)))

        await self.talk_http_2(client)

    @pytest.mark.tools
    async def test_curl(self) -> None:
        """A refused upload costs curl neither the answer nor the connection."""
        await self.serve(hello, secure=True)
        url = f"https://127.0.0.1:{self.address[1]}{FILE}"
        command = ["curl", "-sS", "--http2", "--cacert", str(self.trusted), "-T", "-", "-w", " %{http_code}", url]

        def client(_: HTTP2Wire) -> str:
            ended = subprocess.run(command, input=bytes(5 * MIB), capture_output=True, check=True, timeout=20)
            return ended.stdout.decode().split()[-1]

        assert await self.talk_http_2(client) == "401"


class StreamTests(SiteCase):
    """What goes wrong with one request is the affair of that one."""

    async def test_bad_requests(self) -> None:
        """A malformed request, and a body of another length than announced, end their stream and no other."""
        await self.serve(echo, secure=True)

        def client(wire: HTTP2Wire) -> tuple[list[int], Answer]:
            good = wire.begin("PUT", FILE, KEY, ends=False)
            wire.send(good, b"one")
            many = {f"x-{number}": "y" * 4000 for number in range(50)}
            strange = ({"bad name": "x"}, many)
            statuses = [wire.read(wire.begin("GET", FILE, {**KEY, **headers})).status for headers in strange]
            for length in ("2", "5", "x"):
                stream = wire.begin("PUT", FILE, {**KEY, "Content-Length": length}, ends=False)
                wire.send(stream, b"abc", ends=True)
                statuses.append(wire.read(stream).status)
            wire.send(good, b"two", ends=True)
            return statuses, wire.read(good)

        statuses, answer = await self.talk_http_2(client)
        assert statuses == [400, 431, 400, 400, 400]
        assert answer.body == b"onetwo"

    async def test_turns(self) -> None:
        """A small answer doesn't wait for the end of large ones."""

        async def sized(request: Request) -> Response:
            return Response(body=bytes(16 * MIB if request.path == "/large" else 10))

        await self.serve(sized, secure=True)

        def client(wire: HTTP2Wire) -> list[int]:
            large = [wire.begin("GET", "/v1/files/large", KEY) for _ in range(3)]
            while not all(wire.replies[stream].body for stream in large):
                wire.receive()
            wire.read(wire.begin("GET", FILE, KEY))
            there = [len(wire.replies[stream].body) for stream in large]
            assert [len(wire.read(stream).body) for stream in large] == [16 * MIB] * 3
            return there

        there = await self.talk_http_2(client)
        assert max(there) < 12 * MIB

    async def test_credit_of_the_connection(self) -> None:
        """Where the client opens the window of the connection bit by bit, all answers get some of it."""

        async def large(request: Request) -> Response:
            return Response(body=bytes(12 * MIB))

        await self.serve(large, secure=True)

        def client(wire: HTTP2Wire) -> Counter[int]:
            wire.connection.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 16 * MIB})
            streams = [wire.begin("GET", FILE, KEY) for _ in range(3)]
            came: Counter[int] = Counter()

            def receive(count: int) -> None:
                while came.total() < count:
                    for event in wire.connection.receive_data(wire.socket.recv(1 << 16)):
                        if isinstance(event, DataReceived):
                            came[event.stream_id or 0] += len(event.data or b"")

            total = 65_535 + (1 << 24)
            receive(total)
            came.clear()
            for turn in range(1, 13):
                wire.connection.increment_flow_control_window(10_000)
                wire.flush()
                receive(turn * 10_000)
            assert set(came) == set(streams)
            return came

        came = await self.talk_http_2(client)
        assert min(came[stream] for stream in came) >= 30_000

    async def test_reader_that_stalls(self) -> None:
        """Who takes nothing of one answer loses that one, after the write timeout."""

        async def large(request: Request) -> Response:
            return Response(body=bytes(4 * MIB if request.path == "/large" else 1))

        await self.serve(large, SWIFT, secure=True)

        def aborted() -> bool:
            return any(event["aborted"] for event in self.ended())

        def client(wire: HTTP2Wire) -> None:
            del wire.replies[wire.begin("GET", "/v1/files/large", KEY)]  # what comes of it isn't acknowledged
            while not aborted():
                assert wire.request("GET", FILE, KEY, None).status == 200
                wire.connection.increment_flow_control_window(1)
                wire.flush()
                time.sleep(0.05)

        await self.talk_http_2(client)

    async def test_taken_back(self) -> None:
        """A request that the client takes back is over, and the connection goes on."""
        gone: Deferred[None] = Deferred()

        async def waits(request: Request) -> Response:
            if request.path == "/waits":
                try:
                    await Deferred()
                finally:
                    gone.callback(None)
            return Response()

        await self.serve(waits, secure=True)

        def client(wire: HTTP2Wire) -> int:
            stream = wire.begin("GET", "/v1/files/waits", KEY)
            wire.request("GET", FILE, KEY, None)  # requests start in order
            wire.connection.reset_stream(stream, ErrorCodes.CANCEL)
            wire.flush()
            return wire.request("GET", FILE, KEY, None).status

        assert await self.talk_http_2(client) == 200
        await gone
        assert {event["status"] for event in self.ended()} == {200, 499}


class EndTests(SiteCase):
    """How connections end."""

    async def test_site_stops(self) -> None:
        """What is under way when the site stops is answered, and so is what was on its way."""
        begun: Deferred[None] = Deferred()

        async def slow(request: Request) -> Response:
            if not begun.called:
                begun.callback(None)
                await self.moment(0.3)
            return Response(body=b"done")

        site = await self.serve(slow, secure=True)

        def client(wire: HTTP2Wire) -> tuple[list[Answer], list[tuple[int, int]]]:
            first = wire.begin("GET", FILE, KEY)
            while not wire.goodbyes:
                wire.receive()
            answers = [wire.read(stream) for stream in (wire.begin("GET", FILE, KEY), first)]
            wait_for_end(wire)
            return answers, wire.goodbyes

        talking = self.talk_http_2(client)
        await begun
        await site.stop(5)
        answers, goodbyes = await talking
        assert [answer.body for answer in answers] == [b"done"] * 2
        assert goodbyes == [(2**31 - 1, 0), (3, 0)]

    async def test_after_the_last_request(self) -> None:
        """A request that comes after the last one was named isn't done: its client repeats it elsewhere."""
        begun: Deferred[None] = Deferred()
        over: Deferred[None] = Deferred()

        async def slow(request: Request) -> Response:
            begun.callback(None)
            await over
            return Response(body=b"done")

        site = await self.serve(slow, secure=True)

        def client(wire: HTTP2Wire) -> tuple[int | None, Answer]:
            first = wire.begin("GET", FILE, KEY)
            while len(wire.goodbyes) < 2:
                wire.receive()
            late = wire.begin("DELETE", FILE, KEY)
            while wire.replies[late].reset is None and not wire.replies[late].ended:
                wire.receive()
            self.reactor.callFromThread(over.callback, None)
            return wire.replies[late].reset, wire.read(first)

        talking = self.talk_http_2(client)
        await begun
        await site.stop(5)
        error, answer = await talking
        assert (error, answer.body) == (ErrorCodes.REFUSED_STREAM, b"done")

    async def test_client_leaves(self) -> None:
        """A client that says goodbye still gets its answers, and may finish its uploads."""
        await self.serve(echo, secure=True)

        def client(wire: HTTP2Wire) -> Answer:
            stream = wire.begin("PUT", FILE, KEY, ends=False)
            # A GOAWAY as it stands in RFC 9113, section 6.8; the client's h2 would send nothing after its own.
            wire.socket.sendall(b"\x00\x00\x08\x07\x00\x00\x00\x00\x00" + bytes(8))
            wire.send(stream, bytes(200_000), ends=True)
            return wire.read(stream)

        assert len((await self.talk_http_2(client)).body) == 200_000
        await self.settled()

    async def test_idle(self) -> None:
        """An idle connection is told that it ends."""
        await self.serve(hello, SWIFT, secure=True)

        def client(wire: HTTP2Wire) -> list[tuple[int, int]]:
            wire.request("GET", FILE, KEY, None)
            wait_for_end(wire)
            return wire.goodbyes

        assert await self.talk_http_2(client) == [(1, 0)]


class LimitTests(SiteCase):
    """Limits of one connection, and of the site."""

    async def ended_for(self, client: Callable[[HTTP2Wire], None]) -> int:
        """The error of the GOAWAY that such a client gets; other connections are served as if nothing were."""

        def run(wire: HTTP2Wire) -> int:
            with HTTP2Wire(self.address, self.trust()) as other:
                assert other.request("GET", "/health", {}, None).status == 200
                with contextlib.suppress(ConnectionError, EOFError):
                    client(wire)
                assert other.request("GET", "/health", {}, None).status == 200
            wait_for_end(wire)
            return wire.goodbyes[-1][1]

        return await self.talk_http_2(run)

    async def test_taking_back_without_end(self) -> None:
        """Who takes back request after request is told to calm down."""

        async def waits(request: Request) -> Response:
            await Deferred()
            return Response()

        await self.serve(waits, secure=True)

        def client(wire: HTTP2Wire) -> None:
            for _ in range(150):
                wire.connection.reset_stream(wire.begin("GET", FILE, KEY), ErrorCodes.CANCEL)
                wire.flush()

        assert await self.ended_for(client) == ErrorCodes.ENHANCE_YOUR_CALM

    async def test_frames_for_nothing(self) -> None:
        """So is who sends frames that bring nothing."""
        await self.serve(hello, secure=True)

        def pings(wire: HTTP2Wire) -> None:
            for _ in range(1100):
                wire.connection.ping(bytes(8))
            wire.flush()

        def settings(wire: HTTP2Wire) -> None:
            for number in range(1100):
                wire.connection.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 65_535 + number})
            wire.flush()

        assert await self.ended_for(pings) == ErrorCodes.ENHANCE_YOUR_CALM
        assert await self.ended_for(settings) == ErrorCodes.ENHANCE_YOUR_CALM

    async def test_headers_without_end(self) -> None:
        """So is who sends more headers than could ever be taken, be they a few bytes long on the way."""
        await self.serve(hello, secure=True)

        def long(wire: HTTP2Wire) -> None:
            wire.begin("GET", FILE, {f"x-{number}": "y" * 1000 for number in range(270)})

        def packed(wire: HTTP2Wire) -> None:
            wire.connection.encoder.header_table_size = 4096
            wire.connection.send_headers(1, [("x", "y" * 3000)] * 90, end_stream=True)
            wire.flush()

        assert await self.ended_for(long) == ErrorCodes.ENHANCE_YOUR_CALM
        assert await self.ended_for(packed) == ErrorCodes.ENHANCE_YOUR_CALM

    async def test_requests_at_a_time(self) -> None:
        """A request counts until its exchange has ended, though the client has taken it back."""
        stubborn: list[Deferred[None]] = []

        async def waits(request: Request) -> Response:
            if request.path == "/x":
                return Response()
            waiting: Deferred[None] = Deferred()
            stubborn.append(waiting)
            try:
                await Deferred()
            finally:
                await waiting
            return Response()

        await self.serve(waits, secure=True)

        def client(wire: HTTP2Wire) -> int | None:
            streams = [wire.begin("GET", "/v1/files/waits", KEY) for _ in range(100)]
            eventually(lambda: len(stubborn) == 100, what="the start of all requests")
            wire.connection.reset_stream(streams[0], ErrorCodes.CANCEL)
            wire.flush()
            refused = wire.begin("GET", FILE, KEY)
            while wire.replies[refused].reset is None and not wire.replies[refused].ended:
                wire.receive()
            with HTTP2Wire(self.address, self.trust()) as other:
                assert other.request("GET", FILE, KEY, None).status == 200
            return wire.replies[refused].reset

        error = await self.talk_http_2(client)
        for waiting in stubborn:
            waiting.callback(None)
        assert error == ErrorCodes.REFUSED_STREAM
        await self.settled()

    async def test_answered_requests_have_their_own_limit(self):
        """The client has closed their streams, although the server has not seen its acknowledgment yet."""
        self.patch(connection, "wait_until_acked", lambda *_: waits.append(Deferred()) or waits[-1])
        self.patch(stream, "MAX_ANSWERED_STREAMS", 20)
        waits = []

        async def counted(request):
            return Response(body=b"x", on_finish=lambda whole: None)

        await self.serve(counted, secure=True)

        def client(wire):
            assert {wire.request("GET", FILE, KEY, None).status for _ in range(120)} == {200}
            refused = wire.begin("GET", FILE, KEY)
            while wire.replies[refused].reset is None and not wire.replies[refused].ended:
                wire.receive()
            return wire.replies[refused].reset

        assert await self.talk_http_2(client) == ErrorCodes.REFUSED_STREAM
        for each in waits:
            each.callback(True)
        await self.settled()

    async def test_max_connections(self) -> None:
        """Over the limit of the site requests get 503."""
        await self.serve(hello, SiteSettings(max_connections=1), secure=True)

        def client(wire: HTTP2Wire) -> tuple[int, int]:
            with HTTP2Wire(self.address, self.trust()) as second:
                return wire.request("GET", FILE, KEY, None).status, second.request("GET", FILE, KEY, None).status

        assert await self.talk_http_2(client) == (200, 503)
