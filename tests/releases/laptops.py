"""
The local sides of two-way syncs, which between them have rows in the tables of the state.

Each laptop syncs with the directory of its name in ``/laptops``. Most are killed in the middle of a pass.
"""

from tests.releases import launcher
from tests.support.following import log_in

MASS = 12
"""The number of files that makes a mass change."""


class Laptop:
    """A local directory whose sync has agreed on some files, each with its name as its content."""

    def __init__(self, work, directory, variables, names):
        self.local, self.remote, self._variables = directory, f"/laptops/{directory.name}", variables
        work.alice.create_share(self.remote, {"user:bob": "write"})
        for name in names:
            work.alice.write(f"{self.remote}/{name}", name.encode())
        directory.mkdir()
        self.sync()

    def sync(self, *options, until=None, status=0):
        """Run a pass, optionally only until a table has rows."""
        variables = self._variables | ({launcher.STOP_SYNC_AT: until} if until else {})
        arguments = ("sync", "--two-way", *options, self.local, f"main:{self.remote}")
        launcher.run(*arguments, variables=variables, status=launcher.STOPPED if until else status)


def _add_resting(work, laptop):
    """Sync an edit, a new file, and a private one. Another cannot be uploaded."""
    (laptop.local / "edited").write_bytes(b"edited here")
    (laptop.local / "created").write_bytes(b"created here")
    (laptop.local / "private").write_bytes(b"private")
    (laptop.local / "private").chmod(0o600)
    work.alice.remove(f"{laptop.remote}/trashed")
    laptop.sync()
    (laptop.local / "too-large").write_bytes(bytes(1000))
    work.admin.set_policy(laptop.remote, quota={"bytes": 500})
    laptop.sync(status=1)
    work.admin.set_policy(laptop.remote, quota={"bytes": None})


def _add_held(work, laptop):
    """Hold a copy of a file that has become private."""
    (laptop.local / "copy").write_bytes(b"secret")
    work.alice.change(f"{laptop.remote}/secret", mode=0o600)
    laptop.sync(until="held")


def _add_pending(_work, laptop):
    """Stop before an upload."""
    (laptop.local / "file").write_bytes(b"edited here")
    laptop.sync(until="pending")


def _add_stale(work, laptop):
    """Stop after reading the feed."""
    work.alice.write(f"{laptop.remote}/file", b"edited there")
    laptop.sync(until="stale")


def _add_displaced(work, laptop):
    """Stop after a download has replaced a file."""
    work.alice.write(f"{laptop.remote}/file", b"edited there")
    laptop.sync(until="displaced_files")


def _add_renames(work, laptop):
    """Stop before a rename is repeated."""
    (laptop.local / "before/file").write_bytes(b"edited here")
    work.alice.move(f"{laptop.remote}/before", f"{laptop.remote}/after")
    laptop.sync(until="renames")


def _add_unsent(_work, laptop):
    """Stop while ``--resolve server`` gives up a local edit."""
    (laptop.local / "file").write_bytes(b"given up")
    laptop.sync("--resolve=server", until="unsent")


def _add_received(work, laptop):
    """Apply a mass deletion from the server, and stop before anybody has confirmed it."""
    for number in range(MASS):
        work.alice.remove(f"{laptop.remote}/{number}")
    laptop.sync("--watch", "--notify=true", until="trashed")


_STEPS = {
    "resting": (_add_resting, ["edited", "trashed"]),
    "held": (_add_held, ["secret"]),
    "pending": (_add_pending, ["file"]),
    "stale": (_add_stale, ["file"]),
    "displaced": (_add_displaced, ["file"]),
    "renames": (_add_renames, ["before/file"]),
    "unsent": (_add_unsent, ["file"]),
    "received": (_add_received, ["kept", *map(str, range(MASS))]),
}


def add_laptops(work, directory):
    """Add the laptops to a new directory, beside the file with their login."""
    variables = {"XDG_CONFIG_HOME": str(directory), "XDG_STATE_HOME": str(work.node.folder / "state")}
    address = "{}:{}".format(*work.node.address)
    log_in(variables, main=(work.node.origin, work.node.keys["alice"]))
    log_in(variables, private=("https://files.example", work.node.keys["bob"], "/etc/ca.pem", address))
    for name, (step, names) in _STEPS.items():
        step(work, Laptop(work, directory / name, variables, names))
