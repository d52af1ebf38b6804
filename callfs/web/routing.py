"""
Route declarations, from which access checks, validation and the OpenAPI description are derived.

A resource is a class with its own Klein app in the class attribute ``router``::

    class WebhookResource:
        router = Klein()

        @route(router, "/v1/webhooks", methods=("POST",), access=Access.ADMIN, status=201)
        @Operation("addWebhook", "changes", errors=(409,))
        async def add(self, request: Request, body: WebhookOrder) -> NewWebhook: ...

A resource sets ``runs_in_workers = True`` if all of its state is in the metadata, on disk or in the configuration.
Worker processes forward the requests for any other resource to the main process.

The path is extracted from the raw request target, decoded once by
:func:`callfs.paths.from_url`, and passed to the route as :attr:`Request.path <callfs.web.messages.Request.path>`.

``Access.ADMIN`` and a ``precheck`` run before the body is read. Declare a limit with ``Meta``, or with
``documented`` if a lower layer enforces it. Return a struct, ``None`` for 204, or a ``Response``. The docstrings of
the method and its structs are published, and so is a struct's name unless it starts with an underscore.
"""

import enum
import inspect
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import cached_property, wraps
from typing import Any

from klein import Klein

from callfs.errors import PermissionDenied
from callfs.metadata.accounts import is_name, key_id_of
from callfs.web.bodies import JsonBody, read_json
from callfs.web.compression import compress_listing
from callfs.web.klein_adapter import CAPTURE, register
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import NO_STORE, json_response

PATH = "path"

RouteFunction = Callable[[Any, Request], Coroutine[Any, Any, Response]]
Handler = Callable[..., Coroutine[Any, Any, Any]]


class Access(enum.Enum):
    """The credentials that a route requires."""

    USER = "user"
    """An API key or the internal secret. The front end determines how it is sent."""

    ADMIN = "admin"
    """As :attr:`USER`, but the route answers 403 unless the caller is an administrator with an unlimited key."""

    PUBLIC = "public"
    """No credentials."""

    INTERNAL = "internal"
    """Only the internal secret, sent as a bearer token."""

    PEER = "peer"
    """As :attr:`INTERNAL`, but the route answers 503 unless the caller is a node with the same format."""

    @property
    def is_internal(self) -> bool:
        """Whether the route accepts only the internal secret."""
        return self in (Access.INTERNAL, Access.PEER)


@dataclass(frozen=True)
class Operation:
    """
    A decorator, placed below :func:`route`, that adds the route to the OpenAPI description.

    It states only what does not follow from the route, its annotations and its docstring.

    :param id: the operation ID, which is published.
    :param results: the description of each successful response by status, or that of the only one. The default is
        the summary of the returned struct.
    :param errors: the error statuses, other than 503 and those that the access level and a typed body imply.
    :param method: the described method, if it is not the route's first.
    :param head: the operation ID of HEAD, whose description is derived from this one.
    :param summary: replaces the first paragraph of the docstring. ``description`` replaces the others.
    :param captures: the descriptions of the pattern's captures, by name.
    :param sends: the headers that a successful response can have, from :mod:`callfs.web.response_headers`.
    :param body: the body of a route that reads it itself, as a type or as types by media type.
    :param returns: likewise, the content of a route that builds its own response.
    """

    id: str
    tag: str
    results: str | Mapping[int, str] = ""
    _: KW_ONLY
    errors: tuple[int, ...] = ()
    method: str = ""
    head: str = ""
    summary: str = ""
    description: str = ""
    captures: Mapping[str, str] = field(default_factory=dict)
    headers: tuple[Parameter, ...] = ()
    sends: tuple[Parameter, ...] = ()
    body: Any = None
    returns: Any = None

    def __call__[H: Handler](self, handler: H) -> H:
        handler.operations = (self, *getattr(handler, "operations", ()))  # type: ignore[attr-defined]
        return handler


@dataclass(frozen=True)
class RouteEntry:
    """
    An entry in the route table.

    :param pattern: the URL path, with ``{name}`` for each capture. ``{path}`` also matches slashes.
    :param name: the name of the route's function, unique within its resource.
    :param parameters: the query parameters that the route accepts.
    :param hint: advice added to the error message when a client uses an unsupported method.
    :param long_poll: whether the route may wait for an event. Such a request is never logged as slow, and is
        canceled as soon as the client closes its side of the connection.
    :param is_read: whether the route changes nothing despite its method, and so ignores unknown parameters.
    :param status: the status of a successful response, unless the handler builds the response itself.
    :param body: the type of the handler's ``body`` argument. It is optional if there is a ``default_body``.
    :param returns: the struct that the handler returns.
    :param doc: the handler's docstring.
    """

    pattern: str
    methods: tuple[str, ...]
    access: Access
    name: str
    parameters: tuple[Parameter, ...] = ()
    hint: str = ""
    long_poll: bool = False
    is_read: bool = False
    status: int = 200
    body: type[JsonBody] | None = None
    default_body: JsonBody | None = None
    returns: type | None = None
    doc: str | None = field(default=None, compare=False)
    operations: tuple[Operation, ...] = field(default=(), compare=False)

    @cached_property
    def captures(self) -> tuple[str, ...]:
        """The names of the pattern's captures, in order."""
        return tuple(CAPTURE.findall(self.pattern))


def route(
    router: Klein,
    pattern: str,
    *,
    methods: tuple[str, ...] = ("GET",),
    access: Access = Access.USER,
    parameters: tuple[Parameter, ...] = (),
    hint: str = "",
    long_poll: bool = False,
    is_read: bool = False,
    is_listing: bool = False,
    action: str = "use this route",
    subject: str = "",
    precheck: Callable[[Request], None] | None = None,
    status: int = 200,
    headers: Mapping[str, str] = NO_STORE,
) -> Callable[[Handler], RouteFunction]:
    """
    Declare a coroutine method as a route of ``router``.

    If the method has an argument ``body`` that is annotated with a :class:`JsonBody`, it receives the validated
    body. It returns a :class:`Response`, a struct to be sent as JSON, or ``None`` for 204.

    :param pattern: see :class:`RouteEntry`. It must not have a trailing slash. A pattern that ends in ``/{path}``
        also matches without that slash, and then refers to the root directory.
    :param methods: the exact set of allowed methods. HEAD is allowed only if it is listed.
    :param access: the :class:`Access` level that the caller needs. It is checked before the route is called.
    :param parameters: the query parameters that the route accepts.
    :param hint: see :class:`RouteEntry`.
    :param long_poll: see :class:`RouteEntry`.
    :param is_read: see :class:`RouteEntry`.
    :param is_listing: whether a large response may be compressed. It must contain no file content and no secret.
    :param action: with :attr:`Access.ADMIN`, the end of the message "only administrators may ...".
    :param subject: ``user`` or ``group`` if the capture ``{name}`` is one, which is then recorded for the logs.
    :param precheck: a further check, such as of a permission, which runs before the body is read.
    :param status: the status with which a returned struct is sent.
    :param headers: the headers with which a returned struct is sent.
    """
    if pattern.endswith("/") and pattern != "/":
        raise ValueError(f"a pattern must not have a trailing slash: {pattern}")

    def declare(handler: Handler) -> RouteFunction:
        signature = inspect.signature(handler)
        body, returns = signature.parameters.get("body"), signature.return_annotation
        entry = RouteEntry(
            pattern,
            tuple(methods),
            access,
            handler.__name__,
            parameters,
            hint,
            long_poll,
            is_read,
            status=204 if returns is None else status,
            body=None if body is None else body.annotation,
            default_body=body.default if body and body.default is not body.empty else None,
            returns=None if returns in (Response, signature.empty) else returns,
            doc=handler.__doc__,
            operations=getattr(handler, "operations", ()),
        )

        @wraps(handler)
        async def enforce(resource: object, request: Request) -> Response:
            if subject:
                record_subject(request, subject, request.captured["name"])
            if access is Access.ADMIN:
                require_administrator(request, action)
            if precheck is not None:
                precheck(request)
            arguments = () if entry.body is None else (await read_json(request, entry.body, entry.default_body),)
            result = await handler(resource, request, *arguments)
            if result is None:
                return Response(status=204)
            response = result if isinstance(result, Response) else json_response(request, result, status, headers)
            return compress_listing(request.headers, response) if is_listing else response

        # File transfers declare none of these, and must not pay for another coroutine.
        has_steps = body or subject or precheck or is_listing
        is_plain = returns is Response and access is not Access.ADMIN and not has_steps
        function: RouteFunction = handler if is_plain else enforce
        function.route_entry = entry  # type: ignore[attr-defined]
        register(router, entry)
        return function

    return declare


def require_administrator(request: Request, action: str) -> None:
    """Raise :class:`PermissionDenied` unless the request has an administrator's unlimited key."""
    if not request.principal.is_admin:
        advice = ", with a manage key that has no path" if request.principal.is_limited_admin else ""
        raise PermissionDenied(f"only administrators may {action}{advice}")


def record_subject(request: Request, kind: str, name: str) -> None:
    """Record the user, group or key that a request is about, unless the name may be a secret."""
    if is_name(name) and key_id_of(name) is None:
        request.audit.subject = f"{kind}:{name}"


def entries_of(resource: object) -> dict[str, RouteEntry]:
    """Return the routes of a resource or resource class, by name."""
    owner = resource if isinstance(resource, type) else type(resource)
    members = (getattr(owner, name, None) for name in dir(owner))
    entries = (getattr(member, "route_entry", None) for member in members if callable(member))
    return {entry.name: entry for entry in entries if isinstance(entry, RouteEntry)}


def route_table(resources: Iterable[object]) -> tuple[RouteEntry, ...]:
    """Return all routes of the given resources or resource classes, sorted by pattern and methods."""
    table = [entry for resource in resources for entry in entries_of(resource).values()]
    return tuple(sorted(table, key=lambda entry: (entry.pattern, entry.methods)))
