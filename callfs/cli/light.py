"""
Tells the light wheel, which lacks the server's libraries, from a full installation.

The commands that work with a login import those libraries only after :func:`require_server`.
"""

import sys
from pathlib import Path

import click

import callfs
from callfs.runtime.file_status import exists


class ServerMissing(click.ClickException):
    """A command or option needs the server's libraries."""

    exit_code = 2


def has_server() -> bool:
    """Return whether this is a full installation."""
    return sys.platform != "win32" and not is_light_wheel()


def is_light_wheel() -> bool:
    """Return whether the light wheel has installed this program."""
    # The wheels differ only in their metadata. Trying imports would accept an application's own, unsuitable
    # versions of the libraries, and importlib.metadata would slow down every command.
    return exists(Path(callfs.__file__).parents[1] / f"callfs-{callfs.__version__}+client.dist-info")


def require_server(subject: str, hint: str = "") -> None:
    """
    Raise :class:`ServerMissing` unless this is a full installation.

    :param subject: what the user has asked for.
    :param hint: further lines for the message.
    """
    if sys.platform == "win32":
        raise ServerMissing(f"{subject} needs Linux; run it on the server.\n{hint}".rstrip())
    if not has_server():
        raise ServerMissing(
            f"{subject} needs the server's libraries, but only the client is installed. Run it on the server, or "
            "install the full wheel, which needs Python 3.15: "
            f"pip install ./callfs-{callfs.__version__}-py3-none-any.whl\n{hint}".rstrip()
        )
