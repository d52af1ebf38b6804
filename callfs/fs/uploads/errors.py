"""
The errors of resumable uploads.

tus clients interpret 409 only as an offset mismatch and 423 as a temporary condition, and they retry on both.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from callfs.errors import (
    CallFSError,
    FileNotFound,
    InsufficientStorage,
    InternalError,
    OutcomeUnknown,
    PayloadTooLarge,
    PreconditionFailed,
    QuotaExceeded,
    ResourceLocked,
    RetryableError,
    ServerBusy,
)
from callfs.runtime.quantities import size_text

TRANSIENT_ERRORS = (RetryableError, OutcomeUnknown, InternalError, InsufficientStorage, QuotaExceeded)
"""Errors that a later attempt may overcome, so the upload's data is kept."""


def upload_not_found() -> FileNotFound:
    """Return the error for an upload that does not exist."""
    return FileNotFound("the upload does not exist or has expired; start a new one")


def with_unfinished_uploads(error: QuotaExceeded) -> QuotaExceeded:
    """Add the advice for a quota that the user's other uploads count against."""
    extended = QuotaExceeded(f"{error.message}; your unfinished uploads count too, see 'callfs upload list'")
    extended.excess = error.excess
    return extended


def length_exceeded(remaining: int) -> PayloadTooLarge:
    """Return the error for a body that exceeds the upload's declared length."""
    return PayloadTooLarge(f"the body exceeds the remaining {size_text(remaining)} of this upload")


def not_yet_published(error: CallFSError | None = None) -> ResourceLocked:
    """Return the error for an upload that is complete but not yet published."""
    reason = "" if error is None else f": {error.message}"
    return ResourceLocked(f"the upload is complete but not stored yet{reason}; retry shortly")


@contextmanager
def after_storing() -> Iterator[None]:
    """Keep a refusal as busy from promising that a request has changed nothing, when its body has been stored."""
    try:
        yield
    except ServerBusy as error:
        raise not_yet_published(error) from None


def to_precondition_failed(error: CallFSError) -> PreconditionFailed:
    """Convert a conflict to a 412 error, because tus clients interpret 409 only as an offset mismatch."""
    return PreconditionFailed(error.message)
