"""Parsing and declaration of query parameters, and rejection of unknown ones."""

import difflib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import unquote_to_bytes

from msgspec import inspect

from callfs.errors import BadRequest
from callfs.web.messages import Request
from callfs.web.parameters import parse_boolean, parse_integer
from callfs.web.schemas import bare, rule_of

MUTATING_METHODS = frozenset(
    ("POST", "PUT", "PATCH", "DELETE", "MKCOL", "COPY", "MOVE", "PROPPATCH", "LOCK", "UNLOCK")
)

_MIN_SIMILARITY = 0.85
"""The typo threshold: ``copyform`` matches ``copy_from``, but ``node`` does not match ``mode``."""

_OPTION_PREFIXES = ("x-callfs-", "x-oc-", "x-expected-")
"""The names of write options that work only as headers."""

LIST_SEPARATORS = {"tag": ",", "kind": ",", "entry": "\0"}
"""The parameters that can be repeated, and the characters that join their values."""


@dataclass(frozen=True)
class Parameter:
    """
    A query parameter or a request header of a route.

    :param type: the msgspec type of its value, with any limits.
    :param default: the value if the parameter is absent.
    """

    name: str
    description: str
    type: Any = field(default=str, hash=False)
    default: Any = None

    @cached_property
    def _info(self) -> inspect.Type:
        return bare(inspect.type_info(self.type))

    def of(self, request: Request) -> Any:
        """
        Return the value of this query parameter. Booleans, bounded integers and literals are validated, and any
        other value is returned as text.

        :raises BadRequest: the value does not have the declared type.
        """
        text = request.parameters.get(self.name)
        if text is None:
            return bool(self.default) if self.type is bool else self.default
        match self._info:
            case inspect.BoolType():
                return parse_boolean(self.name, text)
            case inspect.IntType(ge=int(low), le=int(high)):
                return parse_integer(self.name, text, low, high)
            case inspect.LiteralType(values=values) if text not in values:
                raise BadRequest(f"{self.name} must be {rule_of(self._info)}")
        return text


def is_label(name: str) -> bool:
    """
    Return whether a write in any front end ignores a parameter, because it cannot be an option.

    Libraries add ``_`` to defeat caches. SDKs and proxies prefix their own names with ``x-``, as Amazon S3 allows.
    """
    name = name.lower()
    return name == "_" or (name.startswith("x-") and not name.startswith(_OPTION_PREFIXES))


class ParameterCheck:
    """
    A check that rejects the unknown parameters of a write, which would otherwise be silently ignored.

    :param owners: for each parameter name, the requests that accept it, such as ``DELETE /v1/files/{path}``.
    """

    def __init__(self, owners: Mapping[str, Sequence[str]]) -> None:
        self._owners = owners
        self._by_normalized_name = {_normalize(name): name for name in owners}

    def reject_unknown(self, entry_parameters: Iterable[Parameter], given: Iterable[str], takes_json: bool) -> None:
        """
        Check the parameter names of a request.

        :param takes_json: whether the request's route has a JSON body, where the option may belong.
        :raises BadRequest: a name is neither a parameter of the route nor a label.
        """
        known = [parameter.name for parameter in entry_parameters]
        name = next((each for each in given if each not in known and not is_label(each)), None)
        if name is None:
            return
        cause = self._likely_cause(name[:64], known)
        takes = f"it takes {', '.join(known) or 'none'}" + (
            ". Options can go in its JSON body" if takes_json else ""
        )
        raise BadRequest(f"this request has no query parameter '{name[:64]}'{cause and f': {cause}'}; {takes}")

    def _likely_cause(self, name: str, known: Sequence[str]) -> str:
        if name in self._owners:
            return f"it belongs to {' and '.join(self._owners[name][:3])}"
        if name.lower().startswith(_OPTION_PREFIXES):
            return "send it as a header"
        found = difflib.get_close_matches(_normalize(name), self._by_normalized_name, 3, _MIN_SIMILARITY)
        names = [self._by_normalized_name[spelling] for spelling in found]
        return f"did you mean {next((each for each in names if each in known), names[0])}?" if names else ""


def _normalize(name: str) -> str:
    """Normalize a name for comparison by lowercasing it and removing ``_`` and ``-``."""
    return name.lower().replace("_", "").replace("-", "")


def query_parameters(query: str) -> dict[str, str]:
    """
    Parse a query string, percent-decoding it exactly once. For a repeated name, the last value wins, except
    in :data:`LIST_SEPARATORS`.

    :param query: the raw query from the request target, read as Latin-1.
    :raises callfs.errors.BadRequest: the query is not valid UTF-8.
    """
    parameters: dict[str, str] = {}
    try:
        for each in query.split("&"):
            name, _, value = each.partition("=")
            if name in LIST_SEPARATORS and name in parameters:
                parameters[name] += LIST_SEPARATORS[name] + _decode(value)
            elif name:
                parameters[_decode(name)] = _decode(value)
    except UnicodeDecodeError:
        raise BadRequest("the query isn't valid UTF-8") from None
    return parameters


def _decode(text: str) -> str:
    return unquote_to_bytes(text.replace("+", " ").encode("latin-1")).decode("utf-8")
