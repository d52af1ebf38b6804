"""Requests that the main process answers for a worker."""

from typing import Any

from klein import Klein
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.workers.requests import ForwardedRequestHandler, RequestForwarder
from callfs.errors import BadRequest
from callfs.model import Principal
from callfs.runtime.deferreds import shielded
from callfs.telemetry import tracing
from callfs.web.application import Application
from callfs.web.messages import Request, Response
from callfs.web.routing import route
from tests.support.channels import immediate_channels
from tests.support.routes import CLIENT, REQUEST_ID, MemoryBody


class Notes:
    """A resource that exists once."""

    router = Klein()

    def __init__(self) -> None:
        self.origin: tracing.Origin | None = None
        self.go_on: Deferred[None] = Deferred()
        self.taken_in: bytes | BadRequest | None = None

    @route(router, "/notes", methods=("GET",))
    async def read(self, request: Request) -> Response:
        """Say for whom it is asked, and what the log has to know."""
        self.origin = tracing.current()
        request.audit.path, request.audit.link_of = "/file", "alice"
        return Response()

    @route(router, "/notes", methods=("POST",))
    async def add(self, request: Request) -> Response:
        """Take the body in, whether the client is there or not."""
        await shielded(Deferred.fromCoroutine(self._take_in(request)))
        return Response()

    @route(router, "/notes", methods=("DELETE",))
    async def wait(self, request: Request) -> Response:
        """Wait until the request is canceled."""
        await self.go_on
        return Response()

    async def _take_in(self, request: Request) -> None:
        await self.go_on
        try:
            self.taken_in = await request.body.read(100)
        except BadRequest as error:
            self.taken_in = error


class RequestTests(SynchronousTestCase):
    """What a worker asks."""

    def setUp(self) -> None:
        """A worker and its main process."""
        self.notes = Notes()
        main = ForwardedRequestHandler({"Notes": self.notes}, Clock())
        main.channel, worker = immediate_channels(main.handlers, {"body": lambda number: asked.body(number)})
        asked = RequestForwarder(worker)
        self.standing_in: Any = asked.make_proxy(self.notes)

    def request(self, **changes: Any) -> Request:
        """A request of an administrator."""
        fields: dict[str, Any] = {
            "method": "GET",
            "path": "/",
            "directory_expected": False,
            "captured": {},
            "principal": Principal("carol", is_admin=True),
            "request_id": REQUEST_ID,
            "client_address": CLIENT,
            "secure": False,
            "host": "files.test",
            "headers": {},
            "parameters": {},
            "body": MemoryBody(b""),
            "reserve_memory": None,
        }
        return Request(**{**fields, **changes})

    def test_told_the_log(self) -> None:
        """The worker, which writes the access event, learns which file the request was about."""
        request = self.request()
        self.successResultOf(Deferred.fromCoroutine(self.standing_in.read(request)))
        assert (request.audit.path, request.audit.link_of) == ("/file", "alice")

    def test_origin(self) -> None:
        """Only another node is believed that it asks for somebody else; an administrator isn't."""
        headers = {tracing.REQUEST_ID_HEADER.lower(): "f" * 16, tracing.USER_HEADER.lower(): "bob"}
        for user, told in (("carol", "carol"), ("internal-proxy", "bob")):
            asking = self.request(headers=headers, principal=Principal(user, is_admin=True))
            self.successResultOf(Deferred.fromCoroutine(self.standing_in.read(asking)))
            assert self.notes.origin is not None
            assert self.notes.origin.user == told

    def test_klein_cancels_the_route_in_the_main_process(self) -> None:
        request = self.request(method="DELETE")
        dispatched = Application([self.standing_in]).dispatch("DELETE", "/notes", lambda match: match.call(request))
        asking = Deferred.fromCoroutine(dispatched)
        self.assertNoResult(asking)
        asking.cancel()
        self.failureResultOf(asking, CancelledError)
        assert self.notes.go_on.called

    def test_body_of_a_client_that_has_gone(self) -> None:
        """A body that breaks off is never taken for whole, however late it is asked for."""
        body = MemoryBody(b"0123456789", declared=False)
        asking = Deferred.fromCoroutine(self.standing_in.add(self.request(method="POST", body=body)))
        asking.cancel()
        self.failureResultOf(asking, CancelledError)
        self.notes.go_on.callback(None)
        assert isinstance(self.notes.taken_in, BadRequest)
