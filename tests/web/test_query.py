"""Query parameters that a request can't mean as they stand."""

import time

import pytest

from callfs.errors import BadRequest
from callfs.web.application import Application
from callfs.web.query import Parameter, ParameterCheck
from callfs.web.rest.files.directories import DirectoryResource
from callfs.web.rest.files.resource import FileResource
from callfs.web.routing import RouteEntry, route_table
from callfs.web.websocket.handshake import ENTRY
from tests.support.routes import MemoryBody, RouteCase

TABLE = (*route_table([FileResource, DirectoryResource]), ENTRY)


def check(method: str, *given: str) -> None:
    """Check the parameters of a request for a file."""
    owners: dict[str, list[str]] = {}
    for entry in TABLE:
        for parameter in entry.parameters:
            owners.setdefault(parameter.name, []).append(entry.pattern)
    (entry,) = [row for row in TABLE if row.pattern == "/v1/files/{path}" and method in row.methods]
    ParameterCheck(owners).reject_unknown(entry.parameters, given, False)


@pytest.mark.parametrize(
    ("method", "name", "meant"),
    [
        ("PUT", "copyfrom", "copy_from"),
        ("POST", "copyFrom", "copy_from"),
        ("PUT", "copy-form", "copy_from"),
        ("PUT", "backnd", "backend"),
        ("PUT", "Overwrite", "overwrite"),
        ("DELETE", "recurse", "recursive"),
        ("PATCH", "overwite", "overwrite"),
    ],
)
def test_a_slip_is_refused(method: str, name: str, meant: str) -> None:
    """The message names the parameter, the one that was meant, and all that there are."""
    with pytest.raises(BadRequest) as caught:
        check(method, name)
    message = caught.value.message
    assert f"'{name}'" in message
    assert f"did you mean {meant}?" in message
    assert meant in message.partition("it takes ")[2]


@pytest.mark.parametrize(("method", "name"), [("POST", "overwrite"), ("PUT", "recursive"), ("DELETE", "size")])
def test_another_routes_parameter_is_refused(method: str, name: str) -> None:
    """The message says where it belongs."""
    with pytest.raises(BadRequest, match=f"'{name}': it belongs to "):
        check(method, name)


@pytest.mark.parametrize("name", ["append", "ttl", "t", "token", "node", "utm_source", "chunk", "x"])
def test_a_name_that_resembles_nothing_is_refused(name: str) -> None:
    """The message guesses nothing, and lists the parameters."""
    with pytest.raises(BadRequest, match=f"'{name}'; it takes overwrite, "):
        check("PUT", "_", "overwrite", name)


@pytest.mark.parametrize("name", ["X-CallFS-Readers", "x-oc-mtime", "X-Expected-Entity-Length"])
def test_a_header_in_the_query_is_refused(name: str) -> None:
    """Its prefix does not make it a label."""
    with pytest.raises(BadRequest, match="send it as a header"):
        check("PUT", name)


def test_labels_are_passed_over() -> None:
    """Clients and proxies add them for themselves."""
    check("PUT", "_", "x-id", "X-Amz-Date")


def test_a_url_full_of_names_takes_no_time() -> None:
    """As many near misses as a URL has room for don't hold up other requests."""
    names = [f"recu{number:03}sive" for number in range(800)]
    before = time.process_time()
    with pytest.raises(BadRequest):
        check("PUT", *names)
    assert time.process_time() - before < 0.5


class TestRoutes(RouteCase):
    """What the routes do with it."""

    async def test_changes_are_refused_and_nothing_happens(self) -> None:
        """400 before the body; GET and HEAD pass everything over."""
        await self.upload("/a", b"old")
        for method, query in (
            ("PUT", "copyfrom=/b"),
            ("PUT", "recursive=true"),
            ("PUT", "append=true"),
            ("PUT", "ttl=5m"),
            ("DELETE", "dry_run=true"),
            ("POST", "overwrite=true&copy_from=/b"),
            ("PATCH", "copy_from=/b"),
            ("DELETE", "overwrite=true"),
        ):
            body = MemoryBody(b"new")
            answer = await self.send(method, f"/v1/files/a?{query}", body)
            assert (answer.status, answer.code) == (400, "BAD_REQUEST"), query
            assert not body.taken
        link = await self.send("POST", "/v1/links/generate?download=true", {"path": "/a", "expiry_seconds": 5})
        assert "it takes none" in link.json()["message"]
        assert (await self.get("/a", "copyfrom=/b&recursive=true&x=y")).body == b"old"
        assert (await self.send("PUT", "/v1/files/a?x-label=y", b"new")).status == 200


def test_the_websockets_parameters_are_known() -> None:
    """A handshake's parameters belong elsewhere, too, though it isn't among the routes."""
    entry = RouteEntry("/v1/x", ("PUT",), ENTRY.access, "x", (Parameter("a", "A."),))
    application = Application([], [entry, ENTRY])
    with pytest.raises(BadRequest, match="offset"):
        application.check_parameters(entry, "PUT", ["a", "offset"])
    application.check_parameters(ENTRY, "GET", ["copy_from", "a"])
    with pytest.raises(BadRequest, match="'a'"):
        application.check_parameters(ENTRY, "GET", ["a"], mutates=True)
