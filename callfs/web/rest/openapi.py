"""The OpenAPI 3.1 description, which is generated from the route table so that no route can be omitted."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Annotated, Any

import msgspec
from klein import Klein
from msgspec import inspect

from callfs import __version__
from callfs.web import response_headers
from callfs.web.errors import STATUS
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import small_response
from callfs.web.rest import webhook_messages
from callfs.web.rest.token_operations import token_writes
from callfs.web.routing import PATH, Access, Operation, RouteEntry, entries_of, route
from callfs.web.schemas import BYTES, OCTET_STREAM, SCHEMA_REFERENCE, documented, parse_docstring
from callfs.web.semantics.representation import JSON
from callfs.web.websocket.handshake import ENTRY as WEBSOCKET

Schema = dict[str, Any]

_MEANINGS = {
    400: "The request is invalid; the message has details.",
    401: "The credentials are missing, invalid or expired.",
    403: "The credentials do not permit this.",
    404: "The resource does not exist.",
    409: "The request conflicts with the current state.",
    410: "The link or cursor can no longer be used.",
    412: "A precondition of the request is not met.",
    413: "The body is too large.",
    415: "The body's type is not accepted, or the file has no thumbnail.",
    416: "None of the requested ranges overlaps the file.",
    423: "The resource is temporarily locked, or a resumable upload needs a new token.",
    429: "There were too many requests.",
    460: "The body does not match Upload-Checksum and was discarded.",
    503: "Nothing was changed. Retry later, unless the file's content is lost or archived.",
    504: "The change may or may not have been applied; check before retrying.",
    507: "There is not enough free space or quota. Nothing was stored.",
}
_TUS_STATUS = {"CHECKSUM_MISMATCH": 460, "TOKEN_EXPIRED": 423}
"""The codes that can have another status on a resumable upload."""
_CODES = [code for code in STATUS if code != "CONTENT_MOVED"]  # the file system layer handles that one
ERRORS = {
    status: f"{', '.join(code for code in _CODES if status in (STATUS[code], _TUS_STATUS.get(code)))}: {meaning}"
    for status, meaning in _MEANINGS.items()
}

_INTRODUCTION = (
    "Files and directories over HTTP. Every error is JSON with a stable code; every response has an X-Request-ID. "
    "In the paths of files and directories, slashes are part of the parameter and need not be encoded."
)
_BEARER = (
    "An API key, or a token: a JWT from POST /v1/tokens or from your own back end. A token can only read, list and "
    "upload, through /v1/files, /v1/directories and /v1/uploads. Instead of in this header, it can be sent in the "
    "prefix /t/{token} before these paths."
)
_TAGS = ("files", "uploads", "directories", "history", "links", "changes", "users", "sign-in", "system")
_PATH_DESCRIPTION = "The percent-encoded path. A slash separates names even if it is encoded."
_WITHOUT_CONTENT = (101, 204, 303, 304)


class Error(msgspec.Struct):
    """
    An error. Some codes have further fields.

    :param code: a stable, machine-readable error code. Later releases can add codes.
    :param message: a human-readable description.
    """

    code: Annotated[
        Any, documented(anyOf=[{"$ref": SCHEMA_REFERENCE.format(name="ErrorCode")}, {"type": "string"}])
    ]
    message: str


class OpenAPIResource:
    """
    The OpenAPI description of the API. It is built for the first request, so that it does not delay the start.

    :param table: the routes of all other resources. This resource adds its own route and the WebSocket transfer
        route, which is not in the table because an upgraded connection no longer speaks HTTP.
    :param external_url: the base URL of the API.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, table: Sequence[RouteEntry], external_url: str) -> None:
        self._rows = [*table, *entries_of(self).values(), WEBSOCKET]
        self._external_url = external_url

    @cached_property
    def _body(self) -> bytes:
        return msgspec.json.encode(document(self._rows, self._external_url))

    @route(router, "/v1/openapi.json", methods=("GET", "HEAD"))
    @Operation("description", "system", "The OpenAPI 3.1 document.", head="headDescription", returns=dict)
    async def describe(self, request: Request) -> Response:
        """Get this OpenAPI description."""
        return small_response(request, self._body, JSON)


def document(rows: Sequence[RouteEntry], external_url: str) -> Schema:
    """
    Build the OpenAPI description.

    :param rows: all routes. Internal routes are omitted from the description.
    :param external_url: the base URL of the API.
    :raises LookupError: a method of a route has no :class:`Operation`.
    """
    schemas = _Schemas()
    paths: Schema = {}
    for row in sorted((*rows, *token_writes(rows)), key=lambda row: row.pattern):
        operations = _operations(row)
        for method in () if row.access.is_internal else row.methods:
            if method not in operations:
                raise LookupError(f"the route {method} {row.pattern} has no description")
            paths.setdefault(row.pattern, {})[method.lower()] = _describe(row, method, operations[method], schemas)
    errors = {str(status): schemas.response(status, text, Error) for status, text in ERRORS.items()}
    webhooks = {name: {"post": _webhook(each, schemas)} for name, each in webhook_messages.MESSAGES.items()}
    schemas.named["ErrorCode"] = {
        "type": "string",
        "enum": _CODES,
        "description": "The codes of this release.",
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "CallFS",
            "version": __version__,
            "description": _INTRODUCTION,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": external_url.rstrip("/") or "/"}],
        "security": [{"bearer": []}],
        "tags": [{"name": name} for name in _TAGS],
        "paths": paths,
        "webhooks": webhooks,
        "components": {
            "schemas": dict(sorted(schemas.named.items())),
            "securitySchemes": {"bearer": {"type": "http", "scheme": "bearer", "description": _BEARER}},
            "responses": errors,
            "headers": dict(sorted(schemas.headers.items())),
        },
    }


def _webhook(message: type, schemas: _Schemas) -> Schema:
    return {
        "operationId": f"receive{message.__name__}",
        "tags": ["changes"],
        "summary": parse_docstring(message.__doc__)[0][0].removesuffix("."),
        "security": [],
        "parameters": [schemas.parameter(each, "header") | {"required": True} for each in webhook_messages.HEADERS],
        "requestBody": {"required": True, "content": schemas.content(message)},
        "responses": {"2XX": {"description": "The message was accepted."}},
    }


def _operations(row: RouteEntry) -> dict[str, Operation]:
    """Return the operations of a route by method."""
    found = {each.method or row.methods[0]: each for each in row.operations}
    if (get := found.get("GET")) is not None and get.head:
        found["HEAD"] = replace(get, id=get.head, summary="Get the headers that GET would send", description="")
    return found


def _describe(row: RouteEntry, method: str, operation: Operation, schemas: _Schemas) -> Schema:
    summary, *details = parse_docstring(row.doc)[0] if not operation.summary else [operation.summary]
    described: Schema = {
        "operationId": operation.id,
        "tags": [operation.tag],
        "summary": summary.removesuffix(".") + (", for administrators only" if row.access is Access.ADMIN else ""),
        "description": " ".join([*details, operation.description]).strip(),
        "responses": _responses(row, method, operation, schemas),
        "parameters": [
            *(_capture(row, name, operation) for name in row.captures),
            *(schemas.parameter(each, "query") for each in row.parameters),
            *(schemas.parameter(each, "header") for each in operation.headers if _is_describable(each)),
        ],
        "requestBody": _request_body(row, operation, schemas),
    }
    described = {key: value for key, value in described.items() if value}
    return described | ({"security": []} if row.access is Access.PUBLIC else {})


def _is_describable(header: Parameter) -> bool:
    """OpenAPI has no parameters for a prefix, and describes ``Content-Type`` with the body."""
    return header.name != "Content-Type" and not header.name.endswith("-")


def _capture(row: RouteEntry, name: str, operation: Operation) -> Schema:
    # The segment before a capture names its collection, as in /v1/users/{name}.
    item = row.pattern.partition(f"/{{{name}}}")[0].rpartition("/")[2].removesuffix("s")
    default = _PATH_DESCRIPTION if name == PATH else f"The {'ID' if name == 'id' else name} of the {item}."
    description = operation.captures.get(name, default)
    return {"name": name, "in": "path", "description": description, "schema": {"type": "string"}, "required": True}


def _request_body(row: RouteEntry, operation: Operation, schemas: _Schemas) -> Schema:
    body = row.body or operation.body
    if body is None:
        return {}
    if body is BYTES:
        return {
            "description": "The raw bytes, with Content-Length or chunked.",
            "content": schemas.content(body),
        }
    limit = {"description": f"At most {body.max_bytes // 1024} KiB."} if hasattr(body, "max_bytes") else {}
    return {"required": row.default_body is None, **limit, "content": schemas.content(body)}


def _responses(row: RouteEntry, method: str, operation: Operation, schemas: _Schemas) -> Schema:
    returns, results = row.returns or operation.returns, operation.results
    if isinstance(results, str):
        results = {row.status: results or parse_docstring(returns.__doc__)[0][0]}
    errors = {*operation.errors, 503}
    errors |= {400, 413} if row.body else set()
    errors |= {Access.USER: {401}, Access.ADMIN: {401, 403}}.get(row.access, set())
    responses: dict[int, Schema] = {}
    for status, description in results.items():
        content = None
        if method != "HEAD" and status not in _WITHOUT_CONTENT:
            content = BYTES if status == 206 else returns
        responses[status] = schemas.response(status, description, content, operation.sends)
    for status in sorted(errors - set(results)):
        if method == "HEAD":
            responses[status] = schemas.response(status, _MEANINGS[status], None)
        else:
            responses[status] = {"$ref": f"#/components/responses/{status}"}
    # HEAD ignores Range.
    return {str(status): each for status, each in responses.items() if method != "HEAD" or status not in (206, 416)}


class _Schemas:
    """
    A generator of JSON schemas, which adds the descriptions of fields from the docstrings of their structs.

    :ivar named: the schemas of the public structs so far, by class name. Private structs and enums are inlined.
    :ivar headers: the response headers so far, by name.
    """

    def __init__(self) -> None:
        self.named: dict[str, Schema] = {}
        self.headers: dict[str, Schema] = {}
        self._classes: dict[str, type] = {}

    def content(self, content: Any) -> Schema:
        """Describe a JSON type, or types by media type. A tuple of types means any of them."""
        by_media_type = content if isinstance(content, Mapping) else {JSON: content}
        return {
            name: {"schema": {"anyOf": list(map(self._of, each))} if isinstance(each, tuple) else self._of(each)}
            for name, each in by_media_type.items()
        }

    def response(self, status: int, description: str, content: Any, headers: Iterable[Parameter] = ()) -> Schema:
        """Describe a response. ``content`` is ``None`` if it has no body."""
        described: Schema = {"description": description, "headers": {}}
        for each in (response_headers.REQUEST_ID, *response_headers.BY_STATUS.get(status, ()), *headers):
            if each.name not in self.headers:
                self.headers[each.name] = {"description": each.description, "schema": self._of(each.type)}
            described["headers"][each.name] = {"$ref": f"#/components/headers/{each.name}"}
        if isinstance(content, Mapping) and OCTET_STREAM in content:
            # A file has its own type. Some generators parse every response as the first type, so bytes come first.
            content = {**BYTES, **content, "*/*": Any}
        if content is not None:
            described["content"] = self.content(content)
        return described

    def parameter(self, parameter: Parameter, location: str) -> Schema:
        """Describe a query parameter or a header."""
        schema = self._of(parameter.type) | ({} if parameter.default is None else {"default": parameter.default})
        return {"name": parameter.name, "in": location, "description": parameter.description, "schema": schema}

    def _of(self, annotation: Any) -> Schema:
        structs = list(_structs_in(inspect.type_info(annotation)))
        (schema, *_), components = msgspec.json.schema_components(
            [annotation, *structs], ref_template=SCHEMA_REFERENCE
        )
        inlined = {SCHEMA_REFERENCE.format(name=name): each for name, each in components.items()}
        for component in components.values():
            del component["title"]
            component.pop("description", None)
        for struct in structs:
            _add_descriptions(components[struct.__name__], struct)
            _move_defaults_to_descriptions(components[struct.__name__])
        public = [struct for struct in structs if not struct.__name__.startswith("_")]
        for struct in public:
            inlined.pop(SCHEMA_REFERENCE.format(name=struct.__name__), None)
        for struct in public:
            if self._classes.setdefault(struct.__name__, struct) is not struct:
                raise ValueError(f"two structs of the API have the name {struct.__name__}")
            self.named[struct.__name__] = _titled(struct.__name__, _finish(components[struct.__name__], inlined))
        finished: Schema = _finish(schema, inlined)
        return finished


def _structs_in(info: inspect.Type) -> Iterator[type]:
    """Yield the structs that a type refers to."""
    inner: Iterable[inspect.Type] = ()
    match info:
        case inspect.StructType():
            yield info.cls
            inner = [field.type for field in info.fields]
        case inspect.Metadata():
            inner = [info.type, *map(inspect.type_info, (info.extra or {}).get("structs", ()))]
        case inspect.UnionType(types=inner):
            pass
        case inspect.CollectionType(item_type=item) | inspect.DictType(value_type=item):
            inner = [item]
    for each in inner:
        yield from _structs_in(each)


def _add_descriptions(schema: Schema, struct: type) -> None:
    if paragraphs := parse_docstring(struct.__doc__)[0]:
        schema["description"] = " ".join(paragraphs)
    for base in reversed(struct.__mro__):
        for name, text in parse_docstring(base.__doc__)[1].items():
            schema["properties"][name]["description"] = text


def _move_defaults_to_descriptions(schema: Schema) -> None:
    """Generators treat a field with a ``default`` as required, or send the value, and fail on that of an object."""
    for field in schema["properties"].values():
        default = field.pop("default", None)
        if default not in (None, "", {}, [], ()):
            value = msgspec.json.encode(default).decode()
            field["description"] = f"{field.get('description', '')} The default is {value}.".lstrip()


def _titled(name: str, schema: Schema) -> Schema:
    """Add a title if a field has its schema's name. openapi-python-client would use one variable for both."""
    if name.lower() in (field.replace("_", "") for field in schema["properties"]):
        return {"title": f"{name}Object"} | schema
    return schema


def _finish(node: Any, inlined: Mapping[str, Schema]) -> Any:
    """Replace the references in ``inlined``, and state the type of enums, which client generators need."""
    if isinstance(node, list):
        return [_finish(each, inlined) for each in node]
    if not isinstance(node, dict):
        return node
    if node.get("$ref") in inlined:
        node = inlined[node["$ref"]] | {key: value for key, value in node.items() if key != "$ref"}
    if "enum" in node:
        node = {"type": "string"} | node
    return {key: _finish(value, inlined) for key, value in node.items() if (key, value) != ("required", [])}
