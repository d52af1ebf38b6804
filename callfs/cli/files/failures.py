"""Reports errors, and maps each kind of error to an exit status."""

import codecs
import errno
import locale
import math
import os
import re
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from operator import attrgetter
from typing import NoReturn, TypeGuard

import click
from click.globals import pop_context, push_context

from callfs.cli.files.common import printable
from callfs.cli.json_report import record_error
from callfs.client import (
    ApiError,
    AuthenticationFailed,
    CallFSError,
    Conflict,
    ConnectionFailed,
    ContentChanged,
    InsufficientStorage,
    InvalidLogin,
    LockLost,
    MetadataUnavailable,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    PreconditionFailed,
    ResourceLocked,
    ServiceUnavailable,
    Unavailable,
)
from callfs.client.connections import advice_on_certificate
from callfs.client.downloads import DownloadStalled
from callfs.client.errors import is_local_error
from callfs.client.parallel import FEW_AHEAD, IN_FLIGHT, run_all
from callfs.client.retries import GATEWAY_STATUSES, on_busy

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
    (LockLost, 5),
    (ResourceLocked, 5),
    (FileExistsError, 5),
    (ContentChanged, 5),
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


class AmbiguousExclusion(UsageFailure):
    """An exclusion was probably meant to cover an entry, but does not."""


class Skipped(Exception):
    """An entry was left out because of its type. Unlike other errors, this does not prevent deletions."""


class NameCollision(FileExistsError):
    """The name of a new entry resolves to another entry in the target."""

    def __init__(self) -> None:
        super().__init__(
            "not copied because its name resolves to another entry in the target, which may ignore case or Unicode "
            "normalization; rename one of them"
        )


class ChangedSinceListing(ContentChanged):
    """An entry is no longer the one that was listed."""

    def __init__(self) -> None:
        super().__init__("changed after it was listed and was left alone; run the command again")


USAGE_ERRORS = (UsageFailure, InvalidLogin)

EXPECTED_ERRORS = (CallFSError, OSError, EOFError, ValueError, UsageFailure, Skipped)
"""The errors that do not indicate a bug."""

FORCE_HINT = "use --force to overwrite a file"

_UNDECODED = re.compile("[\udc80-\udcff]")
"""The characters that stand for the bytes of a local name that are not UTF-8."""

_OVERLOAD_GAP_SECONDS = 600.0
"""The time without a busy server after which a long-running command reports the next overload."""


def is_fatal(error: Exception) -> bool:
    """Return whether an error would also affect every other entry, so that a command should stop."""
    if is_local_error(error):
        return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EPIPE)
    if is_busy(error) or isinstance(error, AmbiguousExclusion | LockLost):
        return True
    if isinstance(error, ApiError) and not error.code and error.status in GATEWAY_STATUSES:
        return True
    return not isinstance(error, DownloadStalled) and isinstance(
        error,
        ConnectionFailed | AuthenticationFailed | InsufficientStorage | MetadataUnavailable | ServiceUnavailable,
    )


def is_busy(error: Exception) -> TypeGuard[CallFSError]:
    """Return whether an error says that the server is overloaded."""
    return isinstance(error, CallFSError) and error.is_busy


def ends_batch(error: Exception) -> bool:
    """Return whether the error of one entry stops the others. A busy server does so only if it stays busy."""
    return error.is_lasting if is_busy(error) else is_fatal(error)


@contextmanager
def hint(kinds: type[Exception] | tuple[type[Exception], ...], advice: str) -> Iterator[None]:
    """Add advice to the message of certain errors in the block."""
    try:
        yield
    except kinds as error:
        error.add_note(advice)
        raise


@contextmanager
def continuing(report: Callable[[Exception, str], object], label: str = "") -> Iterator[None]:
    """Report an error in the block and continue after it, unless the error is fatal."""
    try:
        yield
    except EXPECTED_ERRORS as error:
        if ends_batch(error):
            raise
        report(error, label)


def attempt_all[T, R](
    function: Callable[[T], R],
    items: Iterable[T],
    report: Callable[[Exception, str], object],
    *,
    label: Callable[[T], str] = attrgetter("path"),
    paths: Callable[[T], Iterable[str]] = lambda _: (),
    jobs: int = IN_FLIGHT,
) -> Generator[tuple[T, R]]:
    """
    Call a function for each item concurrently, and yield the items that succeed with their results, in order.

    An error is reported in its turn, unless it is fatal. See :func:`callfs.client.parallel.run_all`.
    """
    context = click.get_current_context()

    def attempt(item: T) -> tuple[T, R | Exception]:
        push_context(context)
        try:
            return item, function(item)
        except EXPECTED_ERRORS as error:
            if ends_batch(error):
                raise
            return item, error
        finally:
            pop_context()

    for item, outcome in run_all(attempt, items, paths=paths, jobs=jobs, max_ahead=FEW_AHEAD):
        if isinstance(outcome, Exception):
            report(outcome, label(item))
        else:
            yield item, outcome


def exit_status_for(error: Exception) -> int:
    """Return the exit status for an error."""
    if isinstance(error, USAGE_ERRORS):
        return USAGE_STATUS
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), FAILURE_STATUS)


def format_error(error: Exception) -> str:
    """Format an error and its hints as one line."""
    message, notes = _message(error), getattr(error, "__notes__", ())
    return "; ".join([message.removesuffix("."), *notes]) if notes else message


def error_line(error: Exception, label: str) -> str:
    """Format an error with the path that it concerns, unless the message already names it."""
    text = format_error(error) + _advice_on_encoding(label)
    is_named = text.startswith((f"{label}:", f"{label} ")) or isinstance(error, USAGE_ERRORS)
    return f"{label}: {text}" if label and not is_named else text


def _advice_on_encoding(name: str) -> str:
    """Explain why a name that looks right in the locale's encoding is invalid, or return nothing."""
    encoding = locale.getencoding()
    if not _UNDECODED.search(name) or codecs.lookup(encoding).name in ("utf-8", "ascii"):
        return ""
    return (
        f"; names are read as UTF-8, although the locale uses {encoding}. Convert them with "
        f"'convmv -f {encoding} -t UTF-8 -r --notest DIRECTORY', and use a UTF-8 locale"
    )


def _how_to_trust() -> str:
    for_environment = ", or set CALLFS_CLIENT_CA_FILE" if os.environ.get("CALLFS_CLIENT_URL") else ""
    return f"To trust a private CA, run 'callfs login --ca-file FILE URL'{for_environment}"


def _message(error: Exception) -> str:
    if isinstance(error, AuthenticationFailed):
        return f"{error}; enter the key again with 'callfs login URL'"
    if isinstance(error, ConnectionFailed) and (advice := advice_on_certificate(error, _how_to_trust())):
        return f"{error}. {advice}"
    if isinstance(error, ApiError) and error.status == 500 and error.request_id:
        return f"{error} ({error.request_id})"
    if is_local_error(error) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    if isinstance(error, EXPECTED_ERRORS):
        return str(error)
    return f"unexpected error: {error!r}"


class Failures:
    """
    The errors of a command that continues after a failure.

    :param command: the command as the user types it, without ``callfs``.
    :ivar advise_on_denial: prints advice after the last error, if a server has denied permission.
    """

    def __init__(self, command: str) -> None:
        self._command = command
        self._statuses: set[int] = set()
        self._was_denied = False
        self.advise_on_denial: Callable[[], None] | None = None

    def add(self, error: Exception, label: str = "") -> None:
        """
        Print an error and record its exit status.

        :param label: the path that the error concerns. It is printed unless the message already names it.
        """
        self.note(error_line(error, label))
        record_error(format_error(error), label)
        self._statuses.add(exit_status_for(error))
        self._was_denied |= isinstance(error, PermissionDenied)

    def exit(self) -> NoReturn:
        """Print the advice that applies to all errors, and exit with their status."""
        if self._was_denied and self.advise_on_denial is not None:
            self.advise_on_denial()
        sys.exit(self.status)

    def continuing(self, label: str = "") -> AbstractContextManager[None]:
        """Add an error in the block and continue after it, unless the error is fatal."""
        return continuing(self.add, label)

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


class _BusyNotice:
    """A callback that tells the user why a command waits, once for each overload."""

    def __init__(self, failures: Failures) -> None:
        self._failures = failures
        self._lock = threading.Lock()
        self._last_seconds = -math.inf

    def __call__(self) -> None:
        with self._lock:
            previous, self._last_seconds = self._last_seconds, time.monotonic()
            if self._last_seconds - previous > _OVERLOAD_GAP_SECONDS:
                if sys.stderr.isatty():
                    sys.stderr.write("\r\x1b[K")  # a progress line is drawn again below the message
                self._failures.note("the server is busy; waiting and trying again")


@contextmanager
def report_failures(command: str) -> Iterator[Failures]:
    """
    Run a command's work, report any error that aborts it, and exit with the matching status if anything failed.

    :param command: the command as the user types it, without ``callfs``.
    """
    failures = Failures(command)
    token = on_busy.set(_BusyNotice(failures))
    try:
        yield failures
    except BrokenPipeError:
        # The reader closed the pipe. This is not an error to report here.
        raise
    except EXPECTED_ERRORS as error:
        failures.add(error)
    finally:
        on_busy.reset(token)
    if failures:
        failures.exit()
