"""Logs background failures: in one line if the cause is expected, and with a traceback otherwise."""

from typing import Any

from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError, InternalError


def log_failed(log: Logger, text: str, failed: Exception | Failure, **fields: Any) -> None:
    """
    Log a failure that has been handled.

    An unavailable node, bucket or store is normal in a cluster, so it is logged as a warning with the reason. Any
    other error indicates a bug in the daemon and is logged with its traceback.

    :param text: a description of what failed, without a trailing period. The reason is appended to it.
    """
    error = failed.value if isinstance(failed, Failure) else failed
    if isinstance(error, CallFSError) and not isinstance(error, InternalError):
        log.warn(f"{text}: {{reason}}", reason=error.message, **fields)
    else:
        failure = failed if isinstance(failed, Failure) else Failure(failed, type(failed), failed.__traceback__)
        log.failure(text, failure, **fields)
