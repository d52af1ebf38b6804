"""The recall of content from the bucket: ``/v1/recall/{path}``."""

from collections.abc import Awaitable, Callable
from typing import Annotated

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType

from callfs.errors import BadRequest
from callfs.jobs.bucket.recall import RecallProgress
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request
from callfs.web.rest.files.cursors import CURSOR, next_cursor, position
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import Count

_DAY_SECONDS = 86_400


class RecallOrder(JsonBody, frozen=True):
    """
    The options of a batch.

    :param dry_run: change nothing, and report the files that would not fit.
    :param keep_old: how many seconds the objects stay in the bucket, for the backups that refer to them.
    :param planned: with dry_run, the value from the previous batch.
    """

    max_bytes = 64 * 1024

    dry_run: bool = False
    keep_old: Annotated[int, Meta(ge=0, le=3660 * _DAY_SECONDS)] = 30 * _DAY_SECONDS
    planned: dict[str, Annotated[int, Meta(ge=0, le=2**53)]] = {}


class _Failure(Struct):
    path: str
    reason: str


class RecallBatch(Struct):
    """
    The result of a batch.

    :param files: the number of files that were changed, or would be.
    :param bytes: the size of their new copies and shards.
    :param failed: the files that stay in the bucket.
    :param planned: with dry_run, the bytes that the batches so far need on each node.
    :param next_cursor: present if the pass is not complete.
    """

    files: Count
    bytes: Count
    failed: list[_Failure]
    planned: dict[str, int]
    next_cursor: str | UnsetType = UNSET


class RecallResource:
    """
    The route that moves content from the bucket to the disks.

    :param recall_batch: :func:`callfs.jobs.bucket.recall.recall_batch` for this node.
    """

    router = Klein()

    def __init__(self, recall_batch: Callable[..., Awaitable[RecallProgress]]) -> None:
        self._recall_batch = recall_batch

    @route(
        router,
        "/v1/recall/{path}",
        methods=("POST",),
        access=Access.ADMIN,
        action="recall content",
        parameters=(CURSOR,),
        headers={},
    )
    @Operation("recallContent", "directories", errors=(400, 404, 409))
    async def recall(self, request: Request, body: RecallOrder) -> RecallBatch:
        """
        Move a batch of a directory's content from S3 to the disks.

        The root includes the history and unfinished uploads. The recall is complete after a whole pass that has
        neither files nor failures. It is refused while a policy or a setting would send content back.
        """
        if body.planned and not body.dry_run:
            raise BadRequest("planned applies only with dry_run")
        progress = await self._recall_batch(
            request.path,
            after=position(request, request.path, recursive=True),
            keep_seconds=body.keep_old,
            is_dry_run=body.dry_run,
            planned=body.planned,
        )
        return RecallBatch(
            progress.files,
            progress.bytes,
            [_Failure(*each) for each in progress.failed],
            dict(progress.planned) if body.dry_run else {},
            next_cursor(request.path, True, progress.after),
        )
