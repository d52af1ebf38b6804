"""Prints the results of notifications."""

import json
import sys
from typing import Any

import click

from callfs.cli.connect import FAILURE_STATUS
from callfs.cli.files.common import printable

Attempts = list[dict[str, Any]]
"""The JSON form of :class:`callfs.jobs.notifications.delivery.Attempt`, for each receiver."""


def print_attempts(attempts: Attempts, as_json: bool) -> None:
    """Print the results, and exit with an error if a receiver was not reached."""
    if as_json:
        click.echo(json.dumps({"attempts": attempts}, indent=2, ensure_ascii=False))
    else:
        for each in attempts:
            click.echo(printable(f"{each['receiver']}: {_result_text(each)}"))
    if any(each["error"] for each in attempts):
        sys.exit(FAILURE_STATUS)


def _result_text(attempt: dict[str, Any]) -> str:
    if attempt["error"]:
        return f"failed: {attempt['error']}"
    return "already reported" if attempt.get("already_reported") else "delivered"
