"""A daemon for which an idle minute takes a second: ``python -m tests.support.resting_daemon -c CONFIG``."""

import ctypes
import os
import sys
from functools import partial
from pathlib import Path

from callfs.cli.server import run_server
from callfs.daemon import service
from callfs.metadata.sqlite import disk_waits

_CLONE_NEWUSER = 0x10000000
_SERVICE_ID = 10001


def become_service_user():
    """
    Run with an ordinary user's ID, as an installed node does, but keep the access to the test's files.

    For root, SQLite calls ``fchown`` on the write-ahead log whenever it opens a connection, which is a disk write.
    """
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWUSER):
        raise OSError(ctypes.get_errno(), "cannot create a user namespace")
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{_SERVICE_ID} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{_SERVICE_ID} {group} 1")


if __name__ == "__main__":
    become_service_user()
    service.Heartbeat = partial(service.Heartbeat, interval_seconds=0.25)
    disk_waits._AWAKE_SECONDS = 0.5
    sys.exit(run_server(Path(sys.argv[2])))
