"""
The differences between POSIX and Windows, for the client and the file commands.

Code that runs on both uses ``local_os`` for descriptors and modes. On POSIX, that is the module :mod:`os` itself.

======================  ======================================================================
``windows_os.py``       The part of :mod:`os` that ``local_os`` offers on Windows
``windows_api.py``      The system calls that it is built on
``windows_rules.py``    Valid names, private access control lists and quoting, without I/O
======================  ======================================================================
"""

import errno
import os
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

if sys.platform == "win32":
    from callfs.runtime.portable import windows_os as local_os
    from callfs.runtime.portable.windows_os import checked_path, local_path, lock
    from callfs.runtime.portable.windows_rules import quote
else:
    import fcntl
    import os as local_os

    quote = shlex.quote

    def lock(descriptor: int) -> None:
        """Lock a file until it is closed, or raise :class:`BlockingIOError` if it is locked already."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def local_path(root: str, path: str) -> str:
        """Return the full path of an entry of a tree. ``path`` is separated by slashes, and empty for the root."""
        return os.path.join(root, path) if path else root

    def checked_path(root: str, path: str) -> str:
        """
        Like :func:`local_path`, for names that come from a server. POSIX stores all that a server accepts.

        :raises OSError: this system would store the entry elsewhere, or under another name.
        """
        if path and not {"", ".", ".."}.isdisjoint(path.split("/")):
            raise OSError(errno.EINVAL, "a name is empty, '.' or '..'", f"{root.rstrip('/')}/{path}")
        return local_path(root, path)


__all__ = ["WINDOWS", "checked_path", "local_os", "local_path", "lock", "quote", "user_directory"]

WINDOWS = sys.platform == "win32"


def user_directory(environ: Mapping[str, str], variable: str, default: str) -> Path:
    """
    Return a directory for the user's own files of CallFS. On Windows, all kinds share one by default.

    :param variable: the XDG variable that overrides it.
    :param default: that variable's default, relative to the home directory.
    """
    if base := environ.get(variable) or (WINDOWS and environ.get("LOCALAPPDATA")):
        return Path(base, "callfs")
    return Path(environ.get("HOME") or os.path.expanduser("~"), default, "callfs")
