"""HTTP/3 over a real socket: many requests on one connection, and none at the cost of another."""

import contextlib
from collections.abc import Callable

import pytest
from aioquic.h3.connection import ErrorCode
from aioquic.h3.exceptions import H3Error
from twisted.internet.defer import Deferred

from callfs.web.messages import Request, Response
from callfs.web.server.http.context import SiteSettings
from tests.support import multiplexed
from tests.support.http import Answer
from tests.support.http3 import HTTP3Wire
from tests.support.multiplexed import FILE
from tests.support.site import KEY, SWIFT, Behaviour, SiteCase, echo, hello, open_connections

MIB = 1024 * 1024


def wait_for_end(wire: HTTP3Wire) -> None:
    """Read until the server ends the connection."""
    with contextlib.suppress(EOFError):
        while True:
            wire.receive()


class RequestTests(multiplexed.RequestTests):
    """Requests and their answers."""

    __test__ = True
    internal_error = ErrorCode.H3_INTERNAL_ERROR

    async def begin(self, behaviour: Behaviour) -> None:
        """Serve over HTTP/3."""
        await self.serve(behaviour, http_3=True)

    def converse[T](self, client: Callable[[HTTP3Wire], T]) -> Deferred[T]:
        """Talk over HTTP/3."""
        return self.talk_http_3(client)

    async def test_expect_continue(self) -> None:
        """A client that waits is asked for its body, by a route that wants it alone."""
        await self.serve(echo, http_3=True)

        def client(wire: HTTP3Wire) -> Answer:
            stream = wire.begin("PUT", FILE, {**KEY, "Expect": "100-continue"}, ends=False)
            while not wire.replies[stream].headers:
                wire.receive()
            wire.send(stream, b"body", ends=True)
            return wire.read(stream)

        assert (await self.talk_http_3(client)).body == b"body"


class StreamTests(SiteCase):
    """What goes wrong with one request is the affair of that one."""

    async def test_bad_requests(self) -> None:
        """A malformed request, and a body of another length than announced, end their stream and no other."""
        await self.serve(echo, http_3=True)

        def client(wire: HTTP3Wire) -> tuple[list[int], Answer]:
            good = wire.begin("PUT", FILE, KEY, ends=False)
            wire.send(good, b"one")
            strange = (
                {"bad name": "x"},
                {"te": "gzip"},
                {f"x-{number}": "y" * 4000 for number in range(20)},
                {f"x-{number}": "y" * 4000 for number in range(40)},
            )
            statuses = [wire.read(wire.begin("GET", FILE, {**KEY, **headers})).status for headers in strange]
            for length in ("2", "5", "x"):
                stream = wire.begin("PUT", FILE, {**KEY, "Content-Length": length}, ends=False)
                wire.send(stream, b"abc", ends=True)
                statuses.append(wire.read(stream).status)
            wire.send(good, b"two", ends=True)
            return statuses, wire.read(good)

        statuses, answer = await self.talk_http_3(client)
        assert statuses == [400, 400, 431, 431, 400, 400, 400]
        assert answer.body == b"onetwo"

    async def test_trailers(self) -> None:
        """Trailers are read past, and end the body."""
        await self.serve(echo, http_3=True)

        def client(wire: HTTP3Wire) -> Answer:
            stream = wire.begin("PUT", FILE, KEY, ends=False)
            wire.send(stream, b"body")
            wire.http.send_headers(stream, [(b"x-checksum", b"1")], end_stream=True)
            return wire.read(stream)

        assert (await self.talk_http_3(client)).body == b"body"

    async def test_refused_early(self) -> None:
        """An upload that isn't wanted is answered before its end, and stopped; the connection goes on."""
        await self.serve(hello, http_3=True)

        def client(wire: HTTP3Wire) -> tuple[Answer, int | None, Answer]:
            stream = wire.begin("PUT", FILE, {}, ends=False)
            wire.send(stream, bytes(50_000))
            answer = wire.read(stream)
            while wire.replies[stream].stopped is None:
                wire.receive()
            return answer, wire.replies[stream].stopped, wire.request("GET", FILE, KEY, None)

        refused, error, answer = await self.talk_http_3(client)
        assert (refused.status, error, answer.status) == (401, ErrorCode.H3_NO_ERROR, 200)

    async def test_stalled_uploads(self) -> None:
        """A route that takes nothing lets its client send a little; others go on beside many such."""

        async def stalls(request: Request) -> Response:
            if request.path == "/stalled":
                async for _ in request.body:
                    await Deferred()
            return await echo(request)

        await self.serve(stalls, http_3=True)

        def client(wire: HTTP3Wire) -> tuple[list[int], Answer]:
            stalled = []
            for _ in range(12):
                stream = wire.begin("PUT", "/v1/files/stalled", KEY, ends=False)
                wire.http.send_data(stream, bytes(3 * MIB), end_stream=False)
                stalled.append(stream)
            answer = wire.request("PUT", FILE, KEY, (bytes(3 * MIB),))
            return [wire.quic._streams[stream].sender.highest_offset for stream in stalled], answer

        sent, answer = await self.talk_http_3(client)
        assert len(answer.body) == 3 * MIB
        # The first piece is the route's; the next MiB waits for it.
        assert max(sent) <= 2 * MIB + 64 * 1024
        assert sorted(sent)[3] <= 128 * 1024
        assert min(sent) >= 60 * 1024

    async def test_turns(self) -> None:
        """A small answer doesn't wait for the end of large ones."""

        async def sized(request: Request) -> Response:
            return Response(body=bytes(3 * MIB if request.path == "/large" else 10))

        await self.serve(sized, http_3=True)

        def client(wire: HTTP3Wire) -> list[int]:
            large = [wire.begin("GET", "/v1/files/large", KEY) for _ in range(3)]
            while not all(wire.replies[stream].body for stream in large):
                wire.receive()
            wire.read(wire.begin("GET", FILE, KEY))
            there = [len(wire.replies[stream].body) for stream in large]
            assert [len(wire.read(stream).body) for stream in large] == [3 * MIB] * 3
            return there

        there = await self.talk_http_3(client)
        assert max(there) < 2 * MIB

    async def test_many_requests(self) -> None:
        """A connection serves far more requests than it has streams at a time."""
        await self.serve(echo, http_3=True)

        def client(wire: HTTP3Wire) -> set[bytes]:
            bodies = set()
            for _ in range(4):
                streams = [wire.begin("PUT", FILE, KEY, ends=False) for _ in range(80)]
                for stream in streams:
                    wire.send(stream, b"%d" % stream, ends=True)
                bodies |= {wire.read(stream).body for stream in streams}
            return bodies

        assert len(await self.talk_http_3(client)) == 320

    async def test_taken_back_with_its_body(self) -> None:
        """What came of a body whose request was taken back costs the connection no credit."""
        await self.serve(echo, http_3=True)

        def client(wire: HTTP3Wire) -> Answer:
            for _ in range(90):
                stream = wire.begin("PUT", FILE, KEY, ends=False)
                wire.http.send_data(stream, bytes(50_000), end_stream=False)
                wire.flush()
                wire.http.terminate_request(stream)
                wire.request("GET", "/health", {}, None)
            return wire.request("PUT", FILE, KEY, (bytes(4 * MIB),))

        assert len((await self.talk_http_3(client)).body) == 4 * MIB

    async def test_reader_that_stalls(self) -> None:
        """Who takes nothing of one answer loses that one, after the write timeout."""

        async def large(request: Request) -> Response:
            return Response(body=bytes(MIB if request.path == "/large" else 1))

        await self.serve(large, SWIFT, http_3=True)

        def client(wire: HTTP3Wire) -> int | None:
            stream = wire.begin("GET", "/v1/files/large", KEY)
            while wire.replies[stream].reset is None:
                # Its window stays as it was at first.
                if stream in wire.quic._streams:
                    wire.quic._streams[stream].max_stream_data_local_window = 0
                assert wire.request("GET", FILE, KEY, None).status == 200
            return wire.replies[stream].reset

        error = await self.talk_http_3(client, max_stream_data=100_000)
        assert error in (ErrorCode.H3_INTERNAL_ERROR, ErrorCode.H3_REQUEST_CANCELLED)
        await self.settled()
        assert any(event["aborted"] for event in self.ended())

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

        await self.serve(waits, http_3=True)

        def client(wire: HTTP3Wire) -> int:
            stream = wire.begin("GET", "/v1/files/waits", KEY)
            wire.request("GET", FILE, KEY, None)
            wire.http.terminate_request(stream)
            return wire.request("GET", FILE, KEY, None).status

        assert await self.talk_http_3(client) == 200
        await gone
        assert {event["status"] for event in self.ended()} == {200, 499}

    async def test_all_taken(self) -> None:
        """What has to be known is whether the client got the last byte: with it yes, without it no."""
        told: dict[str, bool] = {}

        async def counted(request: Request) -> Response:
            # More than a client lets us send before it has looked at the first of it.
            size = 300_000 if request.path == "/whole" else 3 * MIB
            return Response(body=bytes(size), on_finish=lambda whole: told.update({request.path: whole}))

        await self.serve(counted, http_3=True)

        def client(wire: HTTP3Wire) -> None:
            wire.request("GET", "/v1/files/whole", KEY, None)
            stream = wire.begin("GET", "/v1/files/part", KEY)
            while not wire.replies[stream].body:
                wire.receive()
            wire.http.terminate_request(stream)
            wire.request("GET", "/health", {}, None)

        await self.talk_http_3(client)
        await self.settled()
        assert told == {"/whole": True, "/part": False}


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

        site = await self.serve(slow, http_3=True)

        def client(wire: HTTP3Wire) -> tuple[list[Answer], list[int]]:
            first, second = wire.begin("GET", FILE, KEY), wire.quic.get_next_available_stream_id()
            while not wire.goodbyes:
                wire.receive()
            # The client's library begins nothing after a GOAWAY; this was on its way.
            wire.http._received_goaway_id = None
            assert wire.begin("GET", FILE, KEY) == second
            answers = [wire.read(stream) for stream in (second, first)]
            wait_for_end(wire)
            return answers, wire.goodbyes

        talking = self.talk_http_3(client)
        await begun
        await site.stop(5)
        answers, goodbyes = await talking
        assert [answer.body for answer in answers] == [b"done"] * 2
        assert goodbyes == [2**62 - 4, 8]

    async def test_after_the_last_request(self) -> None:
        """A request that comes after the last one was named isn't done: its client repeats it elsewhere."""
        begun: Deferred[None] = Deferred()
        over: Deferred[None] = Deferred()

        async def slow(request: Request) -> Response:
            begun.callback(None)
            await over
            return Response(body=b"done")

        site = await self.serve(slow, http_3=True)

        def client(wire: HTTP3Wire) -> tuple[int | None, Answer]:
            first = wire.begin("GET", FILE, KEY)
            while len(wire.goodbyes) < 2:
                wire.receive()
            wire.http._received_goaway_id = None
            late = wire.begin("DELETE", FILE, KEY)
            while not wire.replies[late].answered:
                wire.receive()
            self.reactor.callFromThread(over.callback, None)
            return wire.replies[late].reset, wire.read(first)

        talking = self.talk_http_3(client)
        await begun
        await site.stop(5)
        error, answer = await talking
        assert (error, answer.body) == (ErrorCode.H3_REQUEST_REJECTED, b"done")

    async def test_idle(self) -> None:
        """An idle connection is told that it ends."""
        await self.serve(hello, SWIFT, http_3=True)

        def client(wire: HTTP3Wire) -> list[int]:
            wire.request("GET", FILE, KEY, None)
            wait_for_end(wire)
            return wire.goodbyes

        assert await self.talk_http_3(client) == [4]
        await self.settled()

    async def test_client_vanishes(self) -> None:
        """Nothing is left of a client that doesn't answer any more, not even of its request."""
        gone: Deferred[None] = Deferred()

        async def waits(request: Request) -> Response:
            try:
                await Deferred()
            finally:
                gone.callback(None)
            return Response()

        await self.serve(waits, http_3=True)

        def client(wire: HTTP3Wire) -> None:
            wire.begin("GET", FILE, KEY)
            wire.request("GET", "/health", {}, None)
            wire.flush = lambda: None  # type: ignore[method-assign]

        await self.talk_http_3(client, idle_timeout=1.0)
        await gone
        await self.settled()

    async def test_site_stops_without_the_client(self) -> None:
        """A client that is gone without a word doesn't keep the site from stopping."""
        site = await self.serve(hello, SiteSettings(write_timeout_seconds=1.0), http_3=True)

        def client(wire: HTTP3Wire) -> None:
            wire.request("GET", FILE, KEY, None)
            wire.flush = lambda: None  # type: ignore[method-assign]

        await self.talk_http_3(client)
        assert open_connections(site) == 1
        await site.stop(1000)


class LimitTests(SiteCase):
    """Limits of one connection, and of the site."""

    async def test_taking_back_without_end(self) -> None:
        """Who takes back request after request is told to calm down."""

        async def waits(request: Request) -> Response:
            await Deferred()
            return Response()

        await self.serve(waits, http_3=True)

        def client(wire: HTTP3Wire) -> int | None:
            with contextlib.suppress(EOFError, H3Error):
                for _ in range(150):
                    stream = wire.begin("GET", FILE, KEY)
                    wire.request("GET", "/health", {}, None)
                    wire.http.terminate_request(stream)
            wait_for_end(wire)
            return wire.ended.error_code if wire.ended else None

        assert await self.talk_http_3(client) == ErrorCode.H3_EXCESSIVE_LOAD

    async def test_a_running_request_survives_many_resets(self) -> None:
        """The connection accepts no more requests, but completes the upload."""
        bodies = []

        async def reads(request: Request) -> Response:
            bodies.append(await request.body.read(100))
            return Response()

        await self.serve(reads, http_3=True)

        def client(wire: HTTP3Wire) -> int | None:
            upload = wire.begin("PUT", FILE, KEY, ends=False)
            with contextlib.suppress(EOFError, H3Error, ConnectionError):
                for _ in range(150):
                    stream = wire.begin("PUT", FILE, KEY, ends=False)
                    try:
                        wire.request("GET", "/health", {}, None)
                    finally:
                        wire.http.terminate_request(stream)
            wire.send(upload, b"upload", ends=True)
            wait_for_end(wire)
            return wire.ended.error_code if wire.ended else None

        assert await self.talk_http_3(client) == ErrorCode.H3_EXCESSIVE_LOAD
        assert bodies == [b"upload"]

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

        await self.serve(waits, http_3=True)

        def client(wire: HTTP3Wire) -> int | None:
            streams = [wire.begin("GET", "/v1/files/waits", KEY) for _ in range(100)]
            wire.http.terminate_request(streams[0])
            refused = wire.begin("GET", FILE, KEY)
            while not wire.replies[refused].answered:
                wire.receive()
            return wire.replies[refused].reset

        error = await self.talk_http_3(client)
        for waiting in stubborn:
            waiting.callback(None)
        assert error == ErrorCode.H3_REQUEST_REJECTED
        await self.settled()

    async def test_max_connections(self) -> None:
        """Over the limit of the site nobody is let in over UDP; the answer that says so comes over TCP."""
        await self.serve(hello, SiteSettings(max_connections=1), http_3=True)

        def client(wire: HTTP3Wire) -> int:
            with pytest.raises(EOFError, match="error_code=2"):
                HTTP3Wire(self.udp_address, self.trust())
            return wire.request("GET", FILE, KEY, None).status

        assert await self.talk_http_3(client) == 200
        assert self.metrics.refused == 1
