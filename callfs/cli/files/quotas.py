"""Parses and formats the quotas of directories and users."""

from collections.abc import Callable
from typing import Any

import click

from callfs.cli.files.failures import UsageFailure
from callfs.cli.quantities import Size
from callfs.runtime.quantities import amount_text

NO_LIMIT = "none"
_QUOTA = Size(off=NO_LIMIT, limit="8192TiB", is_large=True)


def quota_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options ``--quota`` and ``--quota-files``, whose values :func:`parse_quota` takes."""
    size = click.option(
        "--quota", type=_QUOTA, metavar="SIZE|none", help="Maximum total size of the files, such as 10GiB."
    )
    files = click.option("--quota-files", metavar="N|none", help="Maximum number of files.")
    return size(files(function))


def child_quota_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options ``--child-quota`` and ``--child-quota-files``, likewise."""
    size = click.option(
        "--child-quota", type=_QUOTA, metavar="SIZE|none", help="Maximum size of each subdirectory, such as 500MB."
    )
    files = click.option("--child-quota-files", metavar="N|none", help="Maximum number of files in each of them.")
    return size(files(function))


def parse_quota(size: int | str | None, files: str | None) -> dict[str, int | None]:
    """
    Return the limits that were specified, as ``bytes`` and ``files``. ``None`` removes a limit.

    :raises UsageFailure: a value is invalid.
    """
    limits: dict[str, int | None] = {}
    if size is not None:
        limits["bytes"] = None if size == NO_LIMIT else int(size)
    if files is not None:
        if files != NO_LIMIT and not (files.isascii() and files.isdecimal() and len(files) <= 15):
            raise UsageFailure(f"'{files}' is not a file limit; use a whole number such as 100000, or {NO_LIMIT}")
        limits["files"] = None if files == NO_LIMIT else int(files)
    return limits


def quota_text(size: int | None, files: int | None) -> str:
    """Format a quota, such as ``10.0 GiB, 500 files``."""
    given = {"bytes": size, "files": files}
    limits = [amount_text(limit, limit, unit) for unit, limit in given.items() if limit is not None]
    return ", ".join(limits) or NO_LIMIT
