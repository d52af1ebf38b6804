"""
Creates the service's users, directories and first configuration, as far as they are missing.

The Debian package runs this module after it is unpacked.
"""

import grp
import os
import pwd
import shutil
import subprocess  # nosec B404
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from callfs.cli.config import initial_configuration, new_key
from callfs.cli.setup.step import Step
from callfs.config.files import SYSTEM_FILE
from callfs.offline.reporting import CommandFailed
from callfs.runtime.disk_check import require_disk
from callfs.runtime.durable_files import replace_durably, sync_path
from callfs.runtime.file_status import exists, lexists

_USER, _DATA = "callfs", Path("/var/lib/callfs")
_SYNC_USER, _SYNC_HOME = "callfs-sync", Path("/var/lib/callfs-sync")
"""The owner and the place of the logins of ``callfs-sync@.service``."""


def steps() -> Iterator[Step]:
    """Yield the steps that create what is missing."""
    for user, home in ((_USER, _DATA), (_SYNC_USER, _SYNC_HOME)):
        if not _exists(pwd.getpwnam, user):
            yield Step(f"Create the system user {user}", partial(_create_user, user, home))
    for directory, user, group, mode in (
        (_DATA, _USER, _USER, 0o750),
        (_SYNC_HOME, _SYNC_USER, _SYNC_USER, 0o700),
        (SYSTEM_FILE.parent, "root", _USER, 0o750),
    ):
        if not lexists(directory):
            yield Step(f"Create {directory}", partial(_create_directory, directory, user, group, mode))
    if not lexists(SYSTEM_FILE):
        yield Step(f"Create {SYSTEM_FILE} with new keys", _create_configuration)


def _exists(find: Callable[[str], object], name: str) -> bool:
    try:
        find(name)
    except KeyError:
        return False
    return True


def _create_user(name: str, home: Path) -> None:
    # After a plain "su", the PATH has no sbin.
    program = shutil.which("useradd", path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin", "/sbin"]))
    if program is None:
        raise CommandFailed(f"useradd is missing; install it, or create the system user and group {name}")
    group = ["--gid", name] if _exists(grp.getgrnam, name) else ["--user-group"]
    options = ["--system", *group, "--home-dir", str(home), "--no-create-home", "--shell", "/usr/sbin/nologin"]
    done = subprocess.run(  # nosec B603
        [program, *options, name], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise CommandFailed(f"cannot create the user {name}: {' '.join(done.stderr.split())}")


def _create_directory(directory: Path, user: str, group: str, mode: int) -> None:
    """Create a directory. It appears with its owner, because a second run would not correct that."""
    owner = pwd.getpwnam(user).pw_uid, _group_id(group)
    require_disk(directory)
    new = Path(tempfile.mkdtemp(dir=directory.parent, prefix=f".{directory.name}-"))
    os.chown(new, *owner)
    new.chmod(mode)
    new.rename(directory)
    sync_path(directory.parent)


def _group_id(user: str) -> int:
    try:
        return grp.getgrnam(user).gr_gid
    except KeyError:
        raise CommandFailed(f"the user {user} has no group of that name; run 'groupadd --system {user}'") from None


def _create_configuration() -> None:
    require_disk(_DATA)
    content = initial_configuration(_DATA, new_key)
    # Purging the package keeps the key file, and the data that it has left cannot be opened without it.
    if exists(key_file := SYSTEM_FILE.with_name("encryption.keys")):
        content += f"\nencryption:\n  key_file: {key_file}\n"
    replace_durably(SYSTEM_FILE, content.encode(), 0o640, (0, _group_id(_USER)))


def main() -> None:
    """Create what is missing, without asking."""
    try:
        for step in steps():
            step.run()
    except (CommandFailed, OSError) as error:
        sys.exit(f"callfs: {error}")


if __name__ == "__main__":
    main()
