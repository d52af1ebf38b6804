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
STOP_SYNC_AT = "STOP_SYNC_AT"
"""The variable that names a table. A two-way sync ends abruptly, with ``STOPPED``, once it has saved rows there."""
STOPPED = 99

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


def run(*arguments, variables=None, status=0):
    """Run a command of the release, check its exit status, and return its output."""
    command = [*COMMAND, *map(str, arguments)]
    done = forking.run(command, environment=forking.child_environment(variables or {}), timeout_seconds=120)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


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


def _stop_sync_at(table):
    database = import_module("callfs.cli.two_way.state").Database
    save = database.save

    def save_and_stop(self, tables):
        save(self, tables)
        if tables.get(table):
            os._exit(STOPPED)

    database.save = save_and_stop
    if table == "stale":  # Otherwise only the paths that change during every lookup remain there.
        set_limit("callfs.cli.two_way.listing", "_MAX_FETCHES", 0)


def _hide_host_name():
    restic = import_module("callfs.offline.offsite.restic").Restic
    run_restic = restic.run

    def run_as_sample(self, command, *arguments, **options):
        return run_restic(self, command, *["--host=sample"] * (command == "backup"), *arguments, **options)

    restic.run = run_as_sample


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
        import_module("tests.releases.controls").install(Path(sys.argv[-1]))
    elif STOP_SYNC_AT in os.environ:
        _stop_sync_at(os.environ[STOP_SYNC_AT])
    elif "--offsite" in sys.argv:
        _hide_host_name()
    check_origin()
    runpy.run_module("callfs", run_name="__main__")
