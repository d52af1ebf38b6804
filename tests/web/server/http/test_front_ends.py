"""A protocol that the HTTP server does not know is served through a front end."""

from klein import Klein
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.errors import CallFSError, FileNotFound, PermissionDenied
from callfs.model import Principal
from callfs.web.application import Target
from callfs.web.cors import Vocabulary
from callfs.web.messages import Response
from callfs.web.routing import Access, route
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.http.front_end import FrontEnd, Incoming
from callfs.web.server.http.request_head import RequestHead
from tests.support.site import SiteCase, hello


class Toy(FrontEnd):
    """A protocol with operations in the query, signed paths and XML errors."""

    vocabulary = Vocabulary(methods=("BREW",))

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix

    def claims(self, head: RequestHead) -> bool:
        return head.path.startswith(self._prefix)

    async def respond(self, incoming: Incoming) -> Response:
        head = incoming.head
        incoming.route = "toy"
        if head.headers.get("signature") != head.path[::-1]:
            raise PermissionDenied("wrong signature")
        incoming.user = "tina"
        request = incoming.request(Principal("tina"), Target("/", False, {"key": head.path}))
        if "missing" in request.parameters:
            raise FileNotFound("no such key")
        if "bug" in request.parameters:
            raise ZeroDivisionError
        return Response(body=f"{request.method} {request.captured['key']}".encode())

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        return Response(status=418, body=f'<Error code="{error.code}" id="{request_id}"/>'.encode())

    def finish(self, incoming: Incoming, response: Response) -> Response:
        return replace(response, headers={**response.headers, "Toy": "1"})


def assert_toy_error(answer, code):
    assert (answer.status, answer.body.decode()) == (418, f'<Error code="{code}" id="{answer["X-Request-ID"]}"/>')


class FrontEndTests(SiteCase):
    def signed(self, path, query="", method="GET"):
        return self.get(path + query, {"Signature": path[::-1]}, method)

    async def test_routes_and_authenticates_its_own_requests(self):
        await self.serve(hello, front_ends=[Toy("/toy/")])
        for method in ("BREW", "OPTIONS"):
            answer = await self.signed("/toy/a//../%ff", method=method)
            assert (answer.body.decode(), answer["Toy"]) == (f"{method} /toy/a//../%ff", "1")
        assert_toy_error(await self.get("/toy/a"), "PERMISSION_DENIED")
        assert (await self.get("/v1/files/a")).body == b"hello"
        await self.settled()
        assert [self.ended()[0][field] for field in ("method", "route", "user")] == ["BREW", "toy", "tina"]

    async def test_renders_the_errors_of_its_routes(self):
        await self.serve(hello, front_ends=[Toy()])
        for query, code in (("?missing", "FILE_NOT_FOUND"), ("?bug", "INTERNAL_ERROR")):
            answer = await self.signed("/health", query)
            assert_toy_error(answer, code)
            assert answer["Toy"] == "1"

    async def test_renders_the_errors_of_the_server(self):
        await self.serve(hello, SiteSettings(startup_wait_seconds=0), front_ends=[Toy()], ready=False)
        assert_toy_error(await self.signed("/health"), "SERVICE_UNAVAILABLE")
        assert_toy_error(await self.ask(b"not HTTP\r\n\r\n"), "BAD_REQUEST")
        self.site.settings = SiteSettings(max_connections=0)
        assert_toy_error(await self.signed("/a"), "SERVICE_UNAVAILABLE")


class Poll:
    router = Klein()

    def __init__(self) -> None:
        self.started, self.event = Deferred(), Deferred()

    @route(router, "/poll", access=Access.PUBLIC, long_poll=True)
    async def wait(self, request):
        self.started.callback(None)
        await self.event
        return Response()


class LongPollTests(SiteCase):
    async def test_is_not_slow(self):
        poll = Poll()
        await self.serve(hello, SiteSettings(slow_request_seconds=1e-9), resources=[poll])
        answer = self.get("/poll")
        await poll.started
        poll.event.callback(None)
        assert (await answer).status == 200
        await self.get("/health")
        assert [each["route"] for each in self.events if each.get("event") == "slow_request"] == ["/health"]

    async def test_ends_when_the_client_closes(self):
        poll = Poll()
        await self.serve(hello, resources=[poll])
        await self.talk(lambda wire: wire.send_request("GET", "/poll"))
        await poll.started
        await self.settled()
        assert poll.event.called
