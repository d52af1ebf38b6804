"""The outcome of a command that publishes blobs, which decides whether they may be deleted."""

from collections.abc import Awaitable, Sequence

from twisted.logger import Logger

from callfs.errors import CallFSError, InternalError, OutcomeUnknown
from callfs.model import BlobRef
from callfs.storage.context import StorageContext

_log = Logger()


class CommandOutcomeUnknown(Exception):
    """
    The command may have been applied, so its blobs must not be deleted.

    :param error: the error to report to the caller.
    """

    def __init__(self, error: CallFSError) -> None:
        super().__init__(error)
        self.error = error


async def apply_publishing[R](
    context: StorageContext, path: str, blobs: Sequence[BlobRef], applying: Awaitable[R]
) -> R:
    """
    Wait for a command that publishes new blobs.

    Only an explicit rejection proves that nothing changed. After any other error the blobs may be referenced.

    :param path: the file's path, for logging.
    :param blobs: the new content, for logging.
    :raises CommandOutcomeUnknown: the command may or may not have been applied.
    :raises callfs.errors.CallFSError: the command was rejected.
    """
    try:
        return await applying
    except (OutcomeUnknown, InternalError) as fault:
        error: Exception = fault
    except CallFSError:
        raise
    except Exception as unexpected:
        error = unexpected
    context.metrics.error("engine", "outcome_unknown")
    _log.error(
        "the outcome of the write to {path} is unknown; the orphan sweep will remove any unreferenced blobs "
        "among {blob_ids}: {reason!r}",
        event="outcome_unknown",
        path=path,
        blob_ids=[stored.id for blob in blobs for stored in blob.stored_blobs()],
        reason=error,
    )
    if isinstance(error, CallFSError):
        raise CommandOutcomeUnknown(error)
    raise CommandOutcomeUnknown(OutcomeUnknown(f"the outcome of the write to {path} is unknown")) from error
