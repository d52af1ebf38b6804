"""
The declaration of operations, and the selection of one by method, target and subresource.

A parameter that the operation does not declare is refused. Otherwise ``DELETE /bucket?website`` would delete the
bucket.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass

from callfs.web.messages import Response
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.request import S3Request

Handler = Callable[[S3Request], Awaitable[Response]]


class Target(enum.IntEnum):
    """The kind of resource in a request's URL."""

    SERVICE = 0
    BUCKET = 1
    OBJECT = 2


SERVICE, BUCKET, OBJECT = Target

_OBJECT_SUBRESOURCES = frozenset({"acl", "annotation", "restore", "select", "torrent", "uploads", "uploadId"})
"""The only parameters that a read of an object must not ignore. Browsers add others to bypass caches."""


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
            if operation is not None and (name in operation.parameters or name[:2].lower() == "x-"):
                continue
            is_read = method in ("GET", "HEAD") and target is OBJECT and operation and not operation.subresource
            if name == "partNumber":
                raise invalid_argument(name, query[name], "needs an uploadId")
            if not is_read or name in _OBJECT_SUBRESOURCES:
                raise not_implemented(f"{method} with the parameter {name[:64]!r} for this {target.name.lower()}")
        if operation is None:
            if is_copy and method == "PUT":
                raise S3Error("InvalidRequest", "only an object or a part can be copied")
            raise S3Error("MethodNotAllowed", f"this {target.name.lower()} does not allow {method}", Method=method)
        return operation
