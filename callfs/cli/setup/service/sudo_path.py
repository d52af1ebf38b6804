"""
Links the command where sudo finds it.

On RHEL and its relatives, sudo replaces ``PATH`` with one that lacks ``/usr/local/bin``, even for ``sudo -i``. The
link is in ``/usr/sbin``, because ``/usr/bin/callfs`` belongs to the Debian package.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from callfs.cli.setup.service.program import COMMAND
from callfs.cli.setup.step import Step
from callfs.runtime.file_status import lexists

LINK = Path("/usr/sbin/callfs")
SUDOERS = Path("/etc/sudoers")

_SECURE_PATH = re.compile(r'^Defaults\s[^#\n]*?(?:!secure_path|secure_path\s*=\s*"?([^\s",]+))', re.MULTILINE)


def steps() -> Iterator[Step]:
    """Yield the step that creates the link, if it is needed and possible."""
    if _is_needed() and _is_possible():
        text = f"Link {LINK} to {COMMAND}, because sudo does not search {COMMAND.parent}"
        yield Step(text, partial(LINK.symlink_to, COMMAND))


def warnings() -> Iterator[str]:
    """Yield the advice for a system on which the link cannot help."""
    if _is_needed() and not _is_possible():
        yield f"sudo does not search {COMMAND.parent}, so type 'sudo {COMMAND}' instead of 'sudo callfs'"


def _is_needed() -> bool:
    if not (directories := _secure_path()) or COMMAND.parent in directories:
        return False
    return all(os.path.realpath(each / COMMAND.name) != os.path.realpath(COMMAND) for each in directories)


def _is_possible() -> bool:
    return LINK.parent in _secure_path() and not lexists(LINK) and os.access(LINK.parent, os.W_OK)


def _secure_path() -> list[Path]:
    """Return the directories that sudo searches for all users, or none if it keeps the user's ``PATH``."""
    # sudo skips the included files whose names have a dot or end in a tilde.
    included = (each for each in SUDOERS.with_suffix(".d").glob("*[!~]") if "." not in each.name)
    values = [""]
    for file in (SUDOERS, *sorted(included)):
        with suppress(OSError):
            values += _SECURE_PATH.findall(file.read_text(errors="replace").replace("\\\n", ""))
    return [Path(each) for each in values[-1].split(":") if each]
