"""Finds the local daemon of a configuration through the lock on its data directory."""

import os
import signal
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from callfs.config.schema import Config


def running_pid(config: Config) -> int | None:
    """
    Return the ID of the process that holds the data directory's lock, or ``None`` if it is not locked.

    The ID is the content of the lock file, so the directory's owner can choose it.
    """
    import fcntl  # Windows lacks it, and the account commands import this module there

    root = config.backend.localfs_root_path
    if root is None:
        return None
    try:
        with open(root / "lock", "rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return int(lock.read(32))
    except OSError, ValueError:
        pass
    return None


def reload_daemon(config: Config) -> str:
    """Signal the daemon to reload its configuration. Return a message for the user."""
    if config.backend.localfs_root_path is None:
        return "If a daemon is running here, it keeps the old configuration until you run systemctl reload callfs"
    pid = running_pid(config)
    if pid is None:
        return "No daemon is running here with this configuration. The change takes effect at the next start."
    try:
        if not _may_signal(pid, config.backend.localfs_root_path):
            return f"Process {pid} from the lock file is not the daemon. Reload it with systemctl reload callfs"
        os.kill(pid, signal.SIGHUP)
    except OSError as error:
        return f"Cannot signal the daemon (process {pid}): {error.strerror}. Reload it with systemctl reload callfs"
    return f"The daemon (process {pid}) is reloading its configuration."


def _may_signal(pid: int, root: Path) -> bool:
    """Return whether ``pid`` is a single process of the directory's owner, or of this user unless that is root."""
    try:
        user = int(Path(f"/proc/{pid}/status").read_bytes().partition(b"\nUid:")[2].split()[0])
    except FileNotFoundError:
        return False
    # In a container, the daemon may be process 1. Root's process 1 is taken to be the init system.
    return user == (os.geteuid() or root.stat().st_uid) and (pid, user) != (1, 0)
