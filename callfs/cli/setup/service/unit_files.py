"""
The units as ``callfs setup`` installs them.

The first line of each names the program and has a checksum of the rest. The setup replaces only such a file, so it
never discards a unit that somebody has written or edited.
"""

import hashlib
import os
import re
from pathlib import Path

from callfs.cli.setup import systemd
from callfs.cli.setup.service.program import Program
from callfs.runtime.file_status import exists, lexists

DIRECTORY = Path("/etc/systemd/system")

_SOURCES = Path(__file__).with_name("units")
_PACKAGE_COMMANDS = "/usr/lib/callfs/bin/"
_HEADING = re.compile(rb"# Installed by 'callfs setup' \((?P<name>\S+), checksum (?P<checksum>\w+)\)\.\n")


def contents(program: Program) -> dict[Path, bytes]:
    """Return the content of each unit file for a program. Masked units are left out."""
    files = {}
    for path in _paths():
        text = (_SOURCES / path.name).read_text().replace(_PACKAGE_COMMANDS, f"{program.commands}/")
        body = re.sub(r"(?m)^Documentation=.*\n", "", text).encode()  # only the package has those files
        heading = f"# Installed by 'callfs setup' ({program.name}, checksum {_checksum(body)}).\n"
        files[path] = heading.encode() + body
    return files


def foreign_units() -> str | None:
    """
    Return why the setup must leave the units alone, and how to change that.

    :return: ``None`` if they are its own or absent.
    :raises CommandFailed: systemd is not running.
    """
    is_known = systemd.is_installed(systemd.SERVICE)
    if edited := [str(each) for each in _paths() if exists(each) and not _is_unchanged(each.read_bytes())]:
        return (
            f"these units were written or edited by hand: {', '.join(edited)}. Move your own settings to drop-in "
            "files with 'systemctl edit', stop the service, delete those units, and run 'systemctl daemon-reload'"
        )
    if is_known and not lexists(DIRECTORY / systemd.SERVICE):
        return (
            "the service belongs to a package. Upgrade that package, or remove it with 'apt-get remove callfs'; "
            "never purge it, because that deletes the configuration"
        )
    return None


def installed_name() -> str | None:
    """Return the name of the program that has installed the service's unit, if any."""
    path = DIRECTORY / systemd.SERVICE
    heading = _HEADING.match(path.read_bytes()) if exists(path) else None
    return heading["name"].decode() if heading else None


def installed_commands() -> Path | None:
    """Return the directory of the command that the service's unit starts, if there is such a unit."""
    path = DIRECTORY / systemd.SERVICE
    line = re.search(r"(?m)^ExecStart=(/\S+)", path.read_text(errors="replace")) if exists(path) else None
    return Path(line[1]).parent if line else None


def _paths() -> list[Path]:
    paths = (DIRECTORY / each.name for each in sorted(_SOURCES.iterdir()))
    return [each for each in paths if each.resolve() != Path(os.devnull)]


def _is_unchanged(content: bytes) -> bool:
    heading = _HEADING.match(content)
    return heading is not None and heading["checksum"].decode() == _checksum(content[heading.end() :])


def _checksum(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()[:16]
