"""
The requests that a token can make. A new route, parameter or write option is refused until it is listed here.

The routes check what the URL does not show: whether an entry is a file or a directory, and the path, type and size
of an upload. :mod:`callfs.fs.write.token_writes` checks the parsed write options, which need not come from headers.
"""

from collections.abc import Mapping
from typing import NamedTuple

from callfs.errors import PermissionDenied
from callfs.tokens import Op, TokenLimits
from callfs.web import write_options
from callfs.web.messages import Request
from callfs.web.routing import RouteEntry
from callfs.web.semantics.representation import REVALIDATE


class Rule(NamedTuple):
    """
    The use of one route with a token.

    :param ops: the operations of which the token needs one on the URL's path, if the URL has a path.
    :param parameters: the route's query parameters that may be used.
    """

    ops: tuple[Op, ...] = ()
    parameters: tuple[str, ...] = ()


# The parameter filename has no effect with a token.
DOWNLOAD = Rule(("read", "list"), ("download", "filename", "thumbnail", "fit", "format"))
_LIST = Rule(("list",), ("recursive", "max_depth", "limit", "cursor", "details"))
_WRITE = Rule(("create", "replace"), ("overwrite",))
_DELETE = Rule(("delete",))
_RULES: Mapping[str, Mapping[str, Rule]] = {
    "/v1/files/{path}": {"GET": DOWNLOAD, "HEAD": DOWNLOAD, "PUT": _WRITE, "POST": _WRITE, "DELETE": _DELETE},
    "/v1/directories/{path}": {"GET": _LIST, "HEAD": _LIST},
    "/v1/uploads": {"POST": Rule()},
    "/v1/uploads/{id}": dict.fromkeys(("HEAD", "PATCH", "DELETE", "POST"), Rule()),
}

# Content-Range has no effect: the routes refuse it, or only compare it with Upload-Offset.
OPTIONS = (
    write_options.TYPE
    + write_options.CHECKS
    + write_options.ETAGS
    + write_options.MTIME
    + write_options.RANGE
    + write_options.LEASES
)
_REFUSED_HEADERS = {"upload-concat", *(each.name.lower() for each in write_options.ALL if each not in OPTIONS)}
_REFUSED_PREFIXES = tuple(name for name in _REFUSED_HEADERS if name.endswith("-"))


def rule_for(entry: RouteEntry, method: str) -> Rule:
    """Return the rule of a route, or raise :class:`PermissionDenied` if the route accepts no tokens."""
    try:
        return _RULES[entry.pattern][method]
    except KeyError:
        raise PermissionDenied(
            f"a token can only read, list, upload and delete files; {method} {entry.pattern} requires an API key"
        ) from None


def check_request(token: TokenLimits, rule: Rule, entry: RouteEntry, request: Request) -> None:
    """Raise :class:`PermissionDenied` unless the token permits a request's path, parameters and options."""
    if rule is DOWNLOAD and "thumbnail" in request.parameters:
        token.check_permitted(request.path, "thumbnail", *rule.ops)
    elif rule.ops:
        token.check_permitted(request.path, *rule.ops)
    if request.parameters:
        for parameter in entry.parameters:
            if parameter.name in request.parameters and parameter.name not in rule.parameters:
                raise PermissionDenied(f"a token cannot use the parameter {parameter.name}")
        if rule is _LIST and "details" in request.parameters and "read" not in token.ops:
            raise PermissionDenied("the parameter details requires a token that also allows read")
    if request.method in ("PUT", "POST"):
        if rule is _WRITE and request.directory_expected:
            raise PermissionDenied("a token can write only files; their missing parents are created with them")
        _check_options(request.headers)


def _check_options(headers: Mapping[str, str]) -> None:
    for name, value in headers.items():
        if (name, value) == ("cache-control", REVALIDATE):
            continue  # browsers add it when they bypass their cache, and it is the default of every file
        if name in _REFUSED_HEADERS or name.startswith(_REFUSED_PREFIXES):
            raise PermissionDenied(f"a token cannot use the header {name[:64]}")
