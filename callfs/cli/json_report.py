"""
The ``--json`` option of commands that do a job and report on it, as opposed to those that list things.

Such a command prints one object when it ends, whether or not it succeeds. It has these fields, and those that the
command adds with :func:`record` and :func:`record_item`:

- ``ok`` and ``exit_status``
- ``errors``: for each error, its ``message`` and the ``item``, such as a path, that it concerns
- ``messages``: the lines that the command prints on standard output without ``--json``

The recording functions can be called on any thread, and do nothing without ``--json``.
"""

import io
import json
import signal
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import wraps
from typing import Any

import click

_ENDING_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP", "SIGBREAK") if hasattr(signal, name)]
_report: dict[str, Any] = {}
"""The fields of the running command's report. It is empty unless ``--json`` was given."""


def is_recording() -> bool:
    """Return whether the running command prints a JSON report."""
    return bool(_report)


def record(**fields: Any) -> None:
    """Set fields of the report."""
    if _report:
        _report.update(fields)


def record_item(field: str, /, **item: Any) -> None:
    """Append an object to a list in the report."""
    if _report:
        _report.setdefault(field, []).append(item)


def record_error(message: str, item: str = "") -> None:
    """Add an error to the report."""
    record_item("errors", message=message, item=item or None)


def json_report(*lists: str, has_keys: bool = False) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """
    Add the ``--json`` option to a command.

    :param lists: the fields for :func:`record_item`, which are present even if they stay empty.
    :param has_keys: whether the report holds the only copy of new keys. It is then also printed on SIGTERM and
        SIGHUP. The command must work on the main thread.
    """

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @click.option("--json", "as_json", is_flag=True, help="Print the result and any errors as one JSON object.")
        @wraps(function)
        def command(*arguments: Any, as_json: bool, **options: Any) -> None:
            if as_json:
                _run(lambda: function(*arguments, **options), lists, has_keys)
            else:
                function(*arguments, **options)

        return command

    return decorate


def _run(function: Callable[[], None], lists: tuple[str, ...], has_keys: bool) -> None:
    # An ignored signal, as under nohup, stays ignored.
    caught = [each for each in _ENDING_SIGNALS if has_keys and signal.getsignal(each) is signal.SIG_DFL]
    is_ending = False

    def interrupt(number: int, _frame: object) -> None:
        nonlocal is_ending
        if not is_ending:  # a later signal must not prevent the report
            is_ending = True
            record_error("interrupted")
            sys.exit(128 + number)

    _report.update({name: [] for name in (*lists, "errors")})
    text, status = io.StringIO(), 0
    try:
        for number in caught:
            signal.signal(number, interrupt)
        with redirect_stdout(text):
            function()
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
        # An exit in an exception handler has the reported error as its context.
        if status and not _report["errors"] and isinstance(end.__context__, Exception):
            record_error(str(end.__context__))
        raise
    except BaseException as error:
        status = error.exit_code if isinstance(error, click.ClickException) else 1
        record_error(str(error) or "interrupted")
        raise
    finally:
        is_ending = True
        messages = [line for line in text.getvalue().split("\n") if line]
        fields = {"ok": status == 0, "exit_status": status, **_report, "messages": messages}
        _report.clear()
        click.echo(json.dumps(fields))
        for number in caught:
            signal.signal(number, signal.SIG_DFL)
