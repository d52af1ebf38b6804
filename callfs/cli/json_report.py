"""
The ``--json`` option of commands that do a job and report on it, as opposed to those that list things.

Such a command prints one object when it ends, whether or not it succeeds. It has these fields, and those that the
command adds with :func:`record` and :func:`record_item`:

- ``ok`` and ``exit_status``
- ``errors``: for each error, its ``message`` and the ``item``, such as a path, that it concerns
- ``messages``: the lines that the command prints on standard output without ``--json``

The recording functions can be called on any thread, and do nothing without ``--json``.
"""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import wraps
from typing import Any

import click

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


def json_report(*lists: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """
    Add the ``--json`` option to a command.

    :param lists: the fields for :func:`record_item`, which are present even if they stay empty.
    """

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @click.option("--json", "as_json", is_flag=True, help="Print the result and any errors as one JSON object.")
        @wraps(function)
        def command(*arguments: Any, as_json: bool, **options: Any) -> None:
            if as_json:
                _run(lambda: function(*arguments, **options), lists)
            else:
                function(*arguments, **options)

        return command

    return decorate


def _run(function: Callable[[], None], lists: tuple[str, ...]) -> None:
    _report.update({name: [] for name in (*lists, "errors")})
    text, status = io.StringIO(), 0
    try:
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
        messages = [line for line in text.getvalue().split("\n") if line]
        fields = {"ok": status == 0, "exit_status": status, **_report, "messages": messages}
        _report.clear()
        click.echo(json.dumps(fields))
