"""The declaration of operations, and the selection of one by method, target and subresource."""

import enum
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass

from callfs.web.messages import Response
from callfs.web.s3.errors import S3Error
from callfs.web.s3.parameters import BUCKET_SUBRESOURCES, OBJECT_SUBRESOURCES, READ_METHODS, is_harmless, refusal
from callfs.web.s3.request import S3Request

Handler = Callable[[S3Request], Awaitable[Response]]


class Target(enum.IntEnum):
    """The kind of resource in a request's URL."""

    SERVICE = 0
    BUCKET = 1
    OBJECT = 2


SERVICE, BUCKET, OBJECT = Target

_PROBES = ("attributes", "legal-hold", "retention", "tagging")


@dataclass(frozen=True, slots=True)
class Operation:
    """
    An operation of the S3 API.

    :param name: Amazon's name, which is also the route in the access log and the metrics.
    :param subresource: the query parameter that selects the operation, or empty.
    :param parameters: the other query parameters that it takes.
    :param is_copy: whether ``x-amz-copy-source`` selects it.
    :param anonymous: whether unsigned requests reach the handler.
    """

    name: str
    method: str
    target: Target
    subresource: str
    parameters: frozenset[str]
    is_copy: bool
    anonymous: bool
    handle: Handler


class Operations:
    """A table of operations."""

    def __init__(self, tables: Iterable[Operations] = ()) -> None:
        self.all: dict[tuple[str, Target, str, bool], Operation] = {}
        for table in tables:
            self.all |= table.all

    def add(
        self,
        name: str,
        method: str,
        target: Target,
        subresource: str = "",
        *,
        parameters: Iterable[str] = (),
        is_copy: bool = False,
        anonymous: bool = False,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that registers a handler. See :class:`Operation` for the parameters."""

        def register(handler: Handler) -> Handler:
            accepted = frozenset({subresource, *parameters})
            operation = Operation(name, method, target, subresource, accepted, is_copy, anonymous, handler)
            self.all[method, target, subresource, is_copy] = operation
            return handler

        return register

    def select(self, method: str, target: Target, query: Mapping[str, str], is_copy: bool) -> Operation:
        """Return the operation of a request, or refuse it."""
        for subresource in (*query, ""):
            if (operation := self.all.get((method, target, subresource, is_copy))) is not None:
                break
        for name in query:
            if operation is not None and name in operation.parameters:
                continue
            if method not in READ_METHODS:
                is_ignored = operation is not None and is_harmless(name, operation.name == "PostObject")
            elif target is OBJECT:
                # HEAD has no subresources, but may repeat the URL of a GET that describes the object.
                is_probe = method == "HEAD" and name in _PROBES
                is_ignored = is_probe or name not in OBJECT_SUBRESOURCES
            else:
                is_ignored = name not in BUCKET_SUBRESOURCES
            if not is_ignored:
                raise refusal(method, target.name.lower(), name, query[name])
        if operation is None:
            if is_copy and method == "PUT":
                raise S3Error("InvalidRequest", "only an object or a part can be copied")
            raise S3Error("MethodNotAllowed", f"this {target.name.lower()} does not allow {method}", Method=method)
        return operation
