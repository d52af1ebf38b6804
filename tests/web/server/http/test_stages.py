"""The requests of one turn, step by step."""

import socket
import struct
from functools import partial

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from callfs.web.messages import Request, Response
from callfs.web.server.http.batching import MAX_PENDING_RESPONSES, RequestBatcher
from tests.support.site import SiteCase, echo

GET = b"GET /v1/files/x HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer user\r\n\r\n"


class TestStages(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.stages = RequestBatcher(self.clock)
        self.seen: list[str] = []

    def serve(self, name: object) -> None:
        self.seen.append(f"begin {name}")
        self.stages.respond(partial(self.seen.append, f"answer {name}"))
        self.stages.report(lambda more: self.seen.append(f"report {name}" + "," * more))

    def test_step_by_step(self) -> None:
        """All begin, then all are reported, then all are answered."""
        for name in "ab":
            self.stages.start(partial(self.serve, name))
        self.clock.advance(0)
        assert self.seen == ["begin a", "begin b", "report a,", "report b", "answer a", "answer b"]
        assert self.clock.getDelayedCalls() == []

    def test_counting_comes_last(self) -> None:
        self.stages.start(partial(self.serve, "a"))
        self.stages.start(lambda: self.stages.count(partial(self.seen.append, "count a")))
        self.clock.advance(0)
        assert self.seen == ["begin a", "report a", "answer a", "count a"]

    def test_a_long_turn(self) -> None:
        """The first answers don't wait for its end."""
        for number in range(MAX_PENDING_RESPONSES + 1):
            self.serve(number)
        assert sum(each.startswith("answer") for each in self.seen) == MAX_PENDING_RESPONSES
        self.clock.advance(0)
        assert self.seen[-1] == f"answer {MAX_PENDING_RESPONSES}"

    def test_one_behind_another(self) -> None:
        """A request that could only begin after another has a turn of its own."""
        self.stages.start(lambda: self.stages.start(partial(self.serve, "b")))
        self.stages.start(partial(self.serve, "a"))
        self.clock.advance(0)
        assert self.seen == ["begin a", "report a", "answer a", "begin b", "report b", "answer b"]

    def test_a_report_alone(self) -> None:
        """It waits for nothing."""
        self.stages.report(lambda more: self.seen.append("report" + "," * more))
        assert self.seen == ["report"]

    def test_a_fault(self) -> None:
        """It is logged, and the other requests are answered."""
        self.stages.start(lambda: 1 // 0)
        self.stages.start(partial(self.serve, "a"))
        self.clock.advance(0)
        assert self.seen[-1] == "answer a"
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1


class TestOnAConnection(SiteCase):
    """What a client does while its request waits behind another one."""

    async def test_reset(self) -> None:
        """A request whose client has gone by its turn doesn't begin."""
        begun = []

        async def reset(request: Request) -> Response:
            begun.append(request)
            client.close()
            return Response()

        await self.serve(reset)
        with socket.create_connection(self.address) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            # The reset first reads as the end of what the client sends; the next write finds it out.
            client.sendall(GET * 10)
            while not any(event["aborted"] for event in self.ended()):
                await self.moment()
        assert [event["status"] for event in self.ended()] == [200] * len(begun) + [499]
        assert self.metrics.in_flight == 0

    async def test_a_body_that_ends_early(self) -> None:
        """It is refused without waiting for the rest, after the answers before it."""
        await self.serve(echo)
        with socket.create_connection(self.address) as client:
            client.sendall(GET * 2 + b"PUT" + GET[3:-2] + b"Content-Length: 9\r\n\r\nab")
            client.shutdown(socket.SHUT_WR)
            while len(self.ended()) < 3:
                await self.moment()
        assert [event["status"] for event in self.ended()] == [200, 200, 400]
