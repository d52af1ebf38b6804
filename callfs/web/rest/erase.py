"""Erasing a path with its history, uploads and thumbnails: ``/v1/erase/{path}``."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

from klein import Klein
from msgspec import UNSET, Struct, UnsetType

from callfs.errors import BadRequest
from callfs.jobs.erase.operation import Obstacle, Outcome
from callfs.model import Principal
from callfs.paths import ROOT
from callfs.web.bodies import reject_body
from callfs.web.messages import Request
from callfs.web.routing import Operation, route
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics.dates import rfc3339


class PendingErase(Struct):
    """
    A reason why something of the path may still exist.

    :param kind: running: the operation continues, and the same request waits for it. files: a client keeps writing
        to the path. node: a node is down or busy, and erases its part later. backup: blobs stay during a backup.
        held: blobs stay for a backup that needs the bucket, or because of a problem that the status reports.
        delay: blobs can stay for backend.garbage_delay.
    :param description: a phrase for people.
    :param until: when the delay ends.
    """

    kind: Annotated[str, documented(enum=[each.value for each in Obstacle])]
    description: str
    node: str | UnsetType = UNSET
    until: DateTime | UnsetType = UNSET


class Erased(Struct):
    """
    The result. The path is completely erased if nothing is pending.

    :param files: the number of live files that were destroyed.
    :param history_items: the number of items that were purged from the history.
    """

    path: str
    files: Count
    history_items: Count
    pending: Sequence[PendingErase]


class EraseResource:
    """
    The route that erases a path. It runs in the main process, which has the jobs.

    :param erase: :meth:`callfs.jobs.erase.operation.Eraser.erase` of this node.
    """

    router = Klein()

    def __init__(self, erase: Callable[[Principal, str], Awaitable[Outcome]]) -> None:
        self._erase = erase

    @route(router, "/v1/erase/{path}", methods=("POST",), headers={})
    @Operation("erasePath", "history", errors=(400, 403, 409, 423, 504, 507))
    async def erase(self, request: Request) -> Erased:
        """
        Permanently delete a path with its history, links, unfinished uploads and thumbnails, on all nodes.

        It requires manage, and a key that does not sign tokens. Retention and legal holds refuse it with 409 before
        anything is destroyed. It can be repeated, and succeeds for a path that does not exist. The path must not
        end with a slash.
        """
        if request.directory_expected and request.path != ROOT:
            raise BadRequest(
                "the path must end with a name, not with a slash or '.', so that an empty name cannot erase "
                f"all of {request.path}"
            )
        await reject_body(request, "this request must not have a body")
        outcome = await self._erase(request.principal, request.path)
        pending = [
            PendingErase(
                each.obstacle.value,
                each.description,
                each.node or UNSET,
                UNSET if each.until is None else rfc3339(each.until),
            )
            for each in outcome.pending
        ]
        return Erased(request.path, outcome.files, outcome.items, pending)
