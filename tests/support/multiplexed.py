"""Tests of what HTTP/2 and HTTP/3 have in common; each protocol's tests run them over its own connections."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from callfs.model import ByteRange
from callfs.web.messages import BlobBody, Request, Response
from tests.support.http import Answer
from tests.support.site import KEY, Behaviour, FileReader, SiteCase, echo, hello

FILE = "/v1/files/x"


class RequestTests(SiteCase):
    """
    Requests and their answers.

    :cvar internal_error: the error by which an answer is cut off that can't be completed.
    """

    __test__ = False
    internal_error: int

    async def begin(self, behaviour: Behaviour) -> None:
        """Serve this behaviour over the protocol."""
        raise NotImplementedError

    def converse(self, client: Callable[[Any], Any]) -> Deferred[Any]:
        """Let a blocking client talk over a connection of its own, in a thread."""
        raise NotImplementedError

    async def test_answer(self) -> None:
        """An answer has the headers that HTTP/1 has, and those of TLS; HEAD has them alone."""
        await self.begin(hello)

        def client(wire: Any) -> list[Answer]:
            return [wire.request(method, FILE, KEY, None) for method in ("GET", "HEAD")]

        whole, head = await self.converse(client)
        assert (whole.status, whole.body) == (200, b"hello")
        assert (head.status, head.body) == (200, b"")
        for answer in (whole, head):
            assert answer["Content-Length"] == "5"
            assert answer["Strict-Transport-Security"] == "max-age=31536000"
            assert answer["X-Frame-Options"] == "DENY"
            assert answer["X-Request-ID"]
        assert [event["status"] for event in self.ended()] == [200, 200]

    async def test_bodies(self) -> None:
        """Bodies of any size go through, both ways at once, with a length and without."""
        await self.begin(echo)
        content = bytes(range(256)) * 12_000

        def client(wire: Any) -> list[Answer]:
            return [
                wire.request("PUT", FILE, {**KEY, **length}, (content[:size],))
                for size in (0, 1, 70_000, len(content))
                for length in ({}, {"Content-Length": str(size)})
            ]

        answers = await self.converse(client)
        assert [answer.body == content[: len(answer.body)] for answer in answers] == [True] * 8
        assert [len(answer.body) for answer in answers[::2]] == [0, 1, 70_000, len(content)]

    async def test_blob(self) -> None:
        """A file comes whole, and one that is shorter than announced is cut off."""
        content = bytes(range(256)) * 20_000

        async def blob(request: Request) -> Response:
            reader = FileReader(content, size=len(content) + 9 * (request.path == "/short"))
            return Response(body=BlobBody(reader, (ByteRange(0, reader.size),)))

        await self.begin(blob)

        def client(wire: Any) -> tuple[Answer, int | None]:
            whole = wire.request("GET", FILE, KEY, None)
            short = wire.begin("GET", "/v1/files/short", KEY)
            while wire.replies[short].reset is None:
                wire.receive()
            return whole, wire.replies[short].reset

        answer, error = await self.converse(client)
        assert answer.body == content
        assert error == self.internal_error
