"""The release's ``callfs`` command, with which links, sessions, invitations, locks and uploads last a century."""

import os
import runpy
import sys
from importlib import import_module
from pathlib import Path

from callfs.config.schema import VALUE_TYPES
from tests.support import forking

COMMAND = (sys.executable, "-m", "tests.releases.launcher")
CENTURY_DAYS = 36_500
CENTURY = CENTURY_DAYS * 86_400
SHARE_UPLOADS = "share-uploads"
"""While this file is beside its configuration, a node creates tus uploads as a diskless one does."""

_LIMITS = {
    "MAX_LINK_SECONDS": "callfs.model",
    "SESSION_SECONDS": "callfs.fs.accounts.keys",
    "LONG_SESSION_SECONDS": "callfs.fs.accounts.keys",
    "MAX_INVITATION_SECONDS": "callfs.fs.accounts.invitations",
    "MAX_LOCK_SECONDS": "callfs.web.webdav.locks",
    "_TOKEN_EXPIRY_SECONDS": "callfs.fs.uploads.plan",
    "MAX_KEEP": "callfs.metadata.decisions.history.unfinished",
}
"""The constants that no setting changes, and the modules that define them."""


def run(*arguments, variables=None):
    """Run a command of the release, which must succeed."""
    command = [*COMMAND, *map(str, arguments)]
    done = forking.run(command, environment=forking.child_environment(variables or {}), timeout_seconds=120)
    assert done.returncode == 0, done.stdout + done.stderr


def _loaded_modules():
    return [module for name, module in sys.modules.items() if name.partition(".")[0] == "callfs"]


def check_origin():
    """Exit unless ``callfs`` comes from the extracted commit, instead of a working tree or an installation."""
    tree = Path(__file__).resolve().parents[2]
    for module in _loaded_modules():
        if (tree / ".git").exists() or not Path(module.__file__).resolve().is_relative_to(tree):
            sys.exit(f"{module.__file__} is not from an extracted release; run 'python -m tests.releases COMMIT'")


def set_limit(home, name, value):
    """Change a constant in the module that defines it, and in those that have imported it."""
    old = getattr(import_module(home), name)
    for module in _loaded_modules():
        if vars(module).get(name) is old:
            setattr(module, name, value)


def _share_uploads_while(switch):
    uploads = import_module("callfs.fs.uploads.unfinished").UnfinishedUploads
    has_disk = uploads.has_disk.fget
    uploads.has_disk = property(lambda self: has_disk(self) and not switch.exists())


def _raise_limits():
    for limit, home in _LIMITS.items():
        set_limit(home, limit, CENTURY)
    for setting in ("server.upload_expiry", "limits.max_link_expiry"):
        VALUE_TYPES[setting]._max_seconds = CENTURY
        os.environ["CALLFS_" + setting.upper().replace(".", "__")] = f"{CENTURY_DAYS}d"


if __name__ == "__main__":
    if sys.argv[1] == "server":
        _raise_limits()
        _share_uploads_while(Path(sys.argv[-1]).with_name(SHARE_UPLOADS))
    check_origin()
    runpy.run_module("callfs", run_name="__main__")
