"""Klein serves the routes, and the shortcut for transfers gives the same responses."""

import contextlib
import gc
import inspect
import re
import threading
import weakref
from collections.abc import AsyncIterator
from itertools import product
from typing import Any

import pytest
from klein import Klein
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.threads import deferToThread
from twisted.logger import Logger

from callfs.auth.authenticator import ApiKeys
from callfs.errors import BadRequest
from callfs.telemetry import tracing
from callfs.web.application import Application, Match
from callfs.web.credentials import RequestAuthenticator
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Request, Response
from callfs.web.routing import route, route_table
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.site import CallFSSite
from callfs.web.webdav.front_end import WebdavFrontEnd
from tests.support import unguarded
from tests.support.engine import NODE
from tests.support.http import Wire
from tests.support.memory import transfer_memory
from tests.support.routes import file_target
from tests.support.site import KEY, Counted, FileReader, SiteCase
from tests.web.webdav.case import WebdavCase

SHARD = "/v1/shards/a/1"


def is_called_by_klein() -> bool:
    """Return whether Klein's resource is rendering the current request."""
    return any(
        (frame.frame.f_globals["__name__"].partition(".")[0], frame.function) == ("klein", "render")
        for frame in inspect.stack(0)
    )


def test_a_failed_route_frees_its_memory_without_the_garbage_collector() -> None:
    class Resource:
        router = Klein()

        @route(router, "/batch")
        async def batch(self, request: Request) -> Response:
            return Response()

    references = []

    async def refuse(match: Match) -> None:
        body = memoryview(b"a large batch")
        references.append(weakref.ref(body))
        raise BadRequest("refused")

    async def request() -> None:
        with contextlib.suppress(BadRequest):
            await Application([Resource()]).dispatch("GET", "/batch", refuse)

    gc.disable()
    try:
        Deferred.fromCoroutine(request())
        assert [each() for each in references] == [None]
    finally:
        gc.enable()


class DispatchTests(SiteCase):
    """Requests over HTTP/1. The subclasses repeat them with the other versions."""

    def converse(self, client: Any) -> Deferred[Any]:
        return self.talk(client)

    async def start(self, behaviour: Any) -> None:
        await self.serve(behaviour)

    def send(self, wire: Any, method: str, target: str) -> Any:
        """Send a request without a body, and return a function that reads the response."""
        wire.send_request(method, target, KEY)
        return wire.read_answer

    def disconnect(self, wire: Any) -> None:
        wire.reset()

    async def test_only_transfers_bypass_klein(self) -> None:
        async def report(request: Request) -> Response:
            return Response(body=b"klein" if is_called_by_klein() else b"shortcut")

        await self.start(report)
        requests = ("GET", SHARD), ("DELETE", "/v1/files/a"), ("GET", "/v1/files/a"), ("PUT", "/v1/files/a")
        bodies = await self.converse(lambda wire: [self.send(wire, *each)().body for each in requests])
        assert bodies == [b"klein", b"klein", b"shortcut", b"shortcut"]

    async def test_a_response_streams_on_behalf_of_its_user(self) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            for _ in range(2):
                await self.moment()
                yield tracing.current().user.encode()

        await self.start(lambda request: succeed(Response(body=chunks())))
        assert (await self.converse(lambda wire: self.send(wire, "GET", SHARD)())).body == b"useruser"

    async def abandon(self, after_cancellation: Any) -> None:
        """Disconnect while the route waits, and return once the request has been logged."""
        started = threading.Event()

        async def wait(request: Request) -> Response:
            started.set()
            with pytest.raises(CancelledError):
                await Deferred()
            await self.moment()
            return after_cancellation()

        def client(wire: Any) -> None:
            self.send(wire, "GET", SHARD)
            assert started.wait(10)
            self.disconnect(wire)

        await self.start(wait)
        await self.converse(client)
        while not self.ended():
            await self.moment()
        assert self.ended()[0]["aborted"]
        assert not self.faults()

    async def test_the_response_of_a_canceled_route_is_released(self) -> None:
        reader = FileReader(b"content")
        await self.abandon(lambda: Response(body=reader.whole()))
        assert reader.closed == 1

    async def test_an_error_after_cancellation_is_not_logged_as_a_bug(self) -> None:
        def fail() -> Response:
            raise BadRequest("too late")

        await self.abandon(fail)
        assert self.ended()[0]["status"] == 499


class HTTP2DispatchTests(DispatchTests):
    def converse(self, client: Any) -> Deferred[Any]:
        return self.talk_http_2(client)

    async def start(self, behaviour: Any) -> None:
        await self.serve(behaviour, secure=True)

    def send(self, wire: Any, method: str, target: str) -> Any:
        stream_id = wire.begin(method, target, KEY)
        wire.flush()
        return lambda: wire.read(stream_id)

    def disconnect(self, wire: Any) -> None:
        """Do nothing: the connection is closed when the client returns."""


class HTTP3DispatchTests(HTTP2DispatchTests):
    def converse(self, client: Any) -> Deferred[Any]:
        return self.talk_http_3(client)

    async def start(self, behaviour: Any) -> None:
        await self.serve(behaviour, http_3=True)


class RequestBodyTests(SiteCase):
    async def test_a_route_reads_a_body_before_it_is_complete(self) -> None:
        async def first_chunk(request: Request) -> Response:
            assert is_called_by_klein()
            return Response(body=await anext(aiter(request.body)))

        def client(wire: Wire) -> bytes:
            wire.send_request("DELETE", "/v1/files/a", {**KEY, "Content-Length": "1000000000"})
            wire.send(b"x")
            return wire.read_answer().body

        await self.serve(first_chunk)
        assert await self.talk(client) == b"x"


BLOB_ID = "ab" * 16
BLOB = f"/v1/internal/blobs/{BLOB_ID}"
RANDOM_ID = re.compile(r"[0-9a-f]{16,}")
SUFFIXES = (
    *("", "/", "/new", "/new", "/dir/", "/dir/a", "/dir/a/", "/dir//a", "//dir", "/dir/../a", "/.", "/missing/a"),
    *("/a%2Fb", "/%2e%2e", "/%252e", "/%ff", "/%00", "/%", "/caf%C3%A9", "/a;b=c", "/{path}", "x", "/" + "n" * 300),
    *("/dir/a?unknown=1", "/dir/a?recursive=maybe", "/label"),
)
TARGETS = (
    *(prefix + suffix for prefix in ("/v1/files", "/dav") for suffix in SUFFIXES),
    *(BLOB + suffix for suffix in ("", "/", "/label", "%2F", "x")),
    *("/v1/internal/blobs", "/v1/internal/blobs/", "/v1/internal/blob-batch", "/v1/internal/blob-batch/"),
)
METHODS = ("GET", "POST", "PUT", "GET", "HEAD", "get", "PATCH", "OPTIONS", "BREW")
HEADERS = (
    {},
    {"Authorization": "Bearer wrong"},
    {"Authorization": "Bearer alice-key"},
    {"Authorization": "Bearer alice-key", "Range": "bytes=1-2", "If-None-Match": "*"},
    {"Authorization": "Bearer secret", "X-CallFS-Instance-ID": NODE},
)


class ShortcutTests(WebdavCase):
    async def responses(self, shortcuts: bool) -> list[Any]:
        """Reset the files, send all requests to a new site, and return the responses and log events."""
        for entry in (await self.get("/")).json():
            assert (await self.send("DELETE", file_target("/" + entry["name"], "recursive=true"))).status == 204
        await self.backend.delete(BLOB_ID)
        await self.upload("/dir/a")
        keys = unguarded.authenticator(ApiKeys(b"pepper", {"alice": ["alice-key"]}, internal_secrets=["secret"]))
        front_ends = [WebdavFrontEnd(keys), RestFrontEnd()]
        resources = [*self.resources, unguarded.blob_resource(self.backend, NODE)]
        for front_end in front_ends:
            assert set(front_end.shortcuts) <= {entry.pattern for entry in route_table(resources)}
            if not shortcuts:
                front_end.shortcuts = ()
        events: list[Any] = []
        site = CallFSSite(
            resources,
            settings=SiteSettings(),
            authenticate=RequestAuthenticator(keys).authenticate,
            metrics=Counted(),
            reactor=reactor,
            now=self.now,
            pool=None,
            token_bytes=bytes,
            front_ends=front_ends,
            log=Logger(observer=events.append),
            memory=transfer_memory(),
        )
        site.ready = True
        port = reactor.listenTCP(0, site, interface="127.0.0.1")
        self.addCleanup(port.stopListening)

        def send(headers: dict[str, str], target: str, method: str) -> Any:
            body = b"content" if method in ("PUT", "POST") else b""
            with Wire(("127.0.0.1", port.getHost().port)) as wire:
                wire.send_request(
                    method, target, {**headers, "Host": "files.example", "Content-Length": str(len(body))}
                )
                wire.send(body)
                answer = wire.read_answer(method)
            # Whether a refused request closes the connection depends on how much of its body has arrived.
            fields = [each for each in answer.headers if each[0] != "connection"]
            return method, target, answer.status, RANDOM_ID.sub("ID", repr((fields, answer.body)))

        answers = await deferToThread(lambda: [send(*each) for each in product(HEADERS, TARGETS, METHODS)])
        await site.stop(10)
        logged = [[event.get(name) for name in ("route", "status", "user", "path")] for event in events]
        return list(zip(answers, logged, strict=True))

    async def test_both_ways_give_the_same_responses(self) -> None:
        expected = await self.responses(shortcuts=False)
        assert {200, 201, 400, 401, 404, 405, 409, 412} <= {answer[2] for answer, _ in expected}
        for actual, through_klein in zip(await self.responses(shortcuts=True), expected, strict=True):
            assert actual == through_klein
