"""The checks, the validation and the responses that follow from a route's declaration."""

import json
from typing import Annotated, Literal

import pytest
from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType
from twisted.internet.defer import Deferred

from callfs.errors import BadRequest, Conflict, PayloadTooLarge, PermissionDenied
from callfs.model import Principal
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.routing import Access, route
from tests.support.routes import MemoryBody, made_request

ADMIN = Principal("carol", is_admin=True)


class Part(Struct, frozen=True, forbid_unknown_fields=True):
    size: Annotated[int, Meta(ge=0, le=9)] = 0


class Order(JsonBody, frozen=True):
    max_bytes = 100

    count: Annotated[int, Meta(ge=1, le=5)] | None = None
    label: Annotated[str, Meta(max_length=3)] = ""
    kind: Literal["a", "b"] = "a"
    part: Part = Part()


class Receipt(Struct):
    count: int | None
    more: str | UnsetType = UNSET


def refuse_queries(request: Request) -> None:
    if request.parameters:
        raise Conflict("refused by the check")


class Orders:
    router = Klein()

    @route(router, "/{name}", methods=("POST",), access=Access.ADMIN, action="order", subject="user", status=201)
    async def add(self, request: Request, body: Order) -> Receipt:
        return Receipt(body.count)

    @route(router, "/{name}", methods=("DELETE",), precheck=refuse_queries)
    async def remove(self, request: Request, body: Order = Order()) -> None:
        pass

    @route(router, "/{name}")
    async def read(self, request: Request) -> Response:
        return Response()


def call(function, request):
    results = []
    Deferred.fromCoroutine(function(request)).addBoth(results.append)
    return results[0] if isinstance(results[0], Response) else results[0].raiseException()


def post(body, principal=ADMIN):
    return made_request("POST", principal=principal, captured={"name": "bob"}, body=MemoryBody(body))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_struct_is_sent_as_json(encoding):
    response = call(Orders().add, post('{"count": 2}'.encode(encoding)))
    assert (response.status, json.loads(response.body)) == (201, {"count": 2})
    assert response.headers == {"Content-Type": "application/json", "Cache-Control": "no-store"}


def test_a_user_is_refused_before_the_body_is_read_and_the_subject_is_logged():
    request = post(b"not JSON", Principal("alice"))
    with pytest.raises(PermissionDenied, match="only administrators may order"):
        call(Orders().add, request)
    assert (request.body.taken, request.audit.subject) == (False, "user:bob")


def test_a_check_runs_before_the_body_is_read():
    with pytest.raises(Conflict):
        call(Orders().remove, made_request("DELETE", parameters={"a": ""}, body=MemoryBody(b"not JSON")))


def test_only_a_body_with_a_default_is_optional():
    assert call(Orders().remove, made_request("DELETE")).status == 204
    with pytest.raises(BadRequest, match="the body is empty"):
        call(Orders().add, post(b""))


def test_the_size_of_a_body_is_limited():
    with pytest.raises(PayloadTooLarge):
        call(Orders().add, post(b"{}".ljust(Order.max_bytes + 1)))


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"count": 6}, "count must be a whole number from 1 to 5"),
        ({"count": "2"}, "count must be a whole number from 1 to 5"),
        ({"label": "long"}, "label must be a string of at most 3 characters"),
        ({"kind": "c"}, "kind must be a or b"),
        ({"part": {"size": 10}}, "part.size must be a whole number from 0 to 9"),
        ({"part": {"sise": 1}}, "`sise`.*part.*the valid fields are size"),
        ({"cuont": 1}, "'cuont'; the valid fields are count, label, kind, part"),
    ],
)
def test_an_error_names_the_field_and_the_rule(body, message):
    with pytest.raises(BadRequest, match=message):
        call(Orders().add, post(json.dumps(body).encode()))


def test_a_route_that_declares_nothing_is_not_wrapped():
    assert not hasattr(Orders.read, "__wrapped__")


@pytest.mark.parametrize(
    ("kind", "absent", "text", "value", "invalid"),
    [
        (bool, False, "Yes", True, "maybe"),
        (Annotated[int, Meta(ge=1, le=5)], None, "5", 5, "6"),
        (Literal["a", "b"], None, "b", "b", "c"),
    ],
)
def test_query_parameters(kind, absent, text, value, invalid):
    parameter = Parameter("x", "", kind)
    assert parameter.of(made_request("GET")) is absent
    assert parameter.of(made_request("GET", parameters={"x": text})) == value
    with pytest.raises(BadRequest, match="x must be"):
        parameter.of(made_request("GET", parameters={"x": invalid}))
