"""Reports errors, and maps each kind of error to an exit status."""

from __future__ import annotations

import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from callfs.cli.files.common import printable
from callfs.client import (
    ApiError,
    AuthenticationFailed,
    CallFSError,
    Conflict,
    ConnectionFailed,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    PreconditionFailed,
    Unavailable,
)

FAILURE_STATUS = 1
USAGE_STATUS = 2
_STATUSES: tuple[tuple[type[Exception], int], ...] = (
    (NotFound, 3),
    (FileNotFoundError, 3),
    (AuthenticationFailed, 4),
    (PermissionDenied, 4),
    (PermissionError, 4),
    (Conflict, 5),
    (PreconditionFailed, 5),
    (FileExistsError, 5),
    (ConnectionFailed, 6),
    (Unavailable, 6),
    (OutcomeUnknown, 7),
)

STATUS_HELP = (
    "Exit status: 0 success, 1 failure, 2 usage error, 3 not found, 4 access denied, 5 conflict or concurrent "
    "change, 6 server unavailable, 7 outcome unknown (the change may or may not have happened)."
)


class UsageFailure(Exception):
    """The command cannot be run as given. The message says what to do."""


def exit_status_for(error: Exception) -> int:
    """Return the exit status for an error."""
    if isinstance(error, UsageFailure):
        return USAGE_STATUS
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), FAILURE_STATUS)


def format_error(error: Exception) -> str:
    """Format an error as one line."""
    if isinstance(error, AuthenticationFailed):
        return f"{error}; enter the key again with 'callfs login URL'"
    if isinstance(error, ConnectionFailed) and isinstance(error.__cause__, ssl.SSLCertVerificationError):
        return f"{error}. To trust a private CA, run 'callfs login --ca-file FILE URL'"
    if isinstance(error, ApiError) and error.status == 500 and error.request_id:
        return f"{error} ({error.request_id})"
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    if isinstance(error, CallFSError | OSError | EOFError | ValueError | UsageFailure):
        return str(error)
    return f"unexpected error: {error!r}"


class Failures:
    """
    The errors of a command that continues after a failure.

    :param command: the command as the user types it, without ``callfs``.
    """

    def __init__(self, command: str) -> None:
        self._command = command
        self._statuses: set[int] = set()

    def add(self, error: Exception, label: str = "") -> None:
        """Print an error and record its exit status."""
        self.note(f"{label}: {format_error(error)}" if label else format_error(error))
        self._statuses.add(exit_status_for(error))

    def note(self, text: str) -> None:
        """Print a one-line message, with control characters in file names replaced."""
        click.echo(f"callfs {self._command}: {printable(text)}", err=True)

    def __bool__(self) -> bool:
        return bool(self._statuses)

    @property
    def status(self) -> int:
        """The exit status: that of the errors if they all have the same one, or else 1."""
        if len(self._statuses) > 1:
            return FAILURE_STATUS
        return next(iter(self._statuses), 0)


@contextmanager
def report_failures(command: str) -> Iterator[Failures]:
    """
    Run a command's work, report any error that aborts it, and exit with the matching status if anything failed.

    :param command: the command as the user types it, without ``callfs``.
    """
    failures = Failures(command)
    try:
        yield failures
    except BrokenPipeError:
        # The reader closed the pipe. This is not an error to report here.
        raise
    except (CallFSError, OSError, EOFError, ValueError, UsageFailure) as error:
        failures.add(error)
    if failures:
        sys.exit(failures.status)
