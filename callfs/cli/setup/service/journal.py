"""Replaces the files and links of an installation, and records how to undo that, also after a killed run."""

from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.cli.setup.service.program import TREES
from callfs.runtime.durable_files import replace_durably, sync_path
from callfs.runtime.file_status import exists, is_symlink

_FILE = Path("/run/callfs-setup.installing")
"""Exists while systemd may run other units or another program than those on disk. A reboot removes it."""
_UPGRADE_FILE = TREES / "upgrade.json"
"""Takes its place during an upgrade that saves the metadata, which can still be undone after a reboot."""


class Entry(msgspec.Struct, frozen=True):
    """A file with its ``content``, a link with its ``target``, or nothing."""

    content: bytes | None = None
    target: str | None = None


class Store(msgspec.Struct, frozen=True):
    """The database and the data directory of an upgrade, and the user who owns them."""

    database: str
    root: str | None
    user: str


class _Record(msgspec.Struct):
    program: str
    originals: dict[str, Entry]
    store: Store | None = None
    starts_service: bool = False


def read(path: Path) -> Entry:
    """Return what is at a path."""
    if is_symlink(path):
        return Entry(target=str(path.readlink()))
    return Entry(content=path.read_bytes()) if exists(path) else Entry()


class Journal:
    """
    The changes that install one program. It continues the record of an unfinished run of the same program.

    :param continues_upgrade: whether to continue an unfinished upgrade too, even if it installed another program.
    :ivar is_unfinished: whether any earlier run has not finished.
    """

    def __init__(self, program: str, continues_upgrade: bool = False) -> None:
        self._record = _Record(program, {})
        self.is_unfinished = exists(_FILE)
        with suppress(FileNotFoundError, msgspec.DecodeError):
            if (earlier := msgspec.json.decode(_FILE.read_bytes(), type=_Record)).program == program:
                self._record = earlier
        if continues_upgrade and exists(_UPGRADE_FILE):
            self._record = msgspec.json.decode(_UPGRADE_FILE.read_bytes(), type=_Record)
            self.is_unfinished = True

    @property
    def store(self) -> Store | None:
        """The store of the unfinished upgrade, if there is one."""
        return self._record.store

    @property
    def starts_service(self) -> bool:
        """Whether that upgrade must end with a running service."""
        return self._record.starts_service

    def begin_upgrade(self, store: Store, starts_service: bool) -> None:
        """Record an upgrade that saves the metadata."""
        self._record.store, self._record.starts_service = store, starts_service
        self._save()

    def original(self, path: Path) -> Entry:
        """Return what was at a path before the recorded changes."""
        return self._record.originals.get(str(path)) or read(path)

    def has_changed(self, path: Path) -> bool:
        """Return whether a change of a path is recorded, and was made."""
        return self.original(path) != read(path)

    @property
    def can_undo(self) -> bool:
        """Whether any change is recorded."""
        return bool(self._record.originals)

    def has_created(self, path: Path) -> bool:
        """Return whether an unfinished run has created a path."""
        return self._record.originals.get(str(path)) == Entry()

    def replace(self, path: Path, new: Entry) -> None:
        """Replace what is at a path atomically."""
        self._record.originals.setdefault(str(path), read(path))
        self._save()
        _write(path, new)

    def undo(self) -> None:
        """Restore the originals."""
        for path, original in reversed(self._record.originals.items()):
            _write(Path(path), original)
        self.keep_changes()

    def keep_changes(self) -> None:
        """Forget the originals. The installation stays unfinished."""
        self._record.originals.clear()
        self._save()

    def finish(self) -> None:
        """Record that systemd runs what is on disk."""
        _FILE.unlink(missing_ok=True)
        _forget_upgrade()

    def _save(self) -> None:
        if self.store is None:
            _forget_upgrade()  # its record does not cover the changes that follow
        replace_durably(_FILE if self.store is None else _UPGRADE_FILE, msgspec.json.encode(self._record))


def _forget_upgrade() -> None:
    if exists(_UPGRADE_FILE):
        _write(_UPGRADE_FILE, Entry())


def _write(path: Path, entry: Entry) -> None:
    if entry.content is not None:
        replace_durably(path, entry.content, 0o644)
        return
    if entry.target is None:
        path.unlink(missing_ok=True)
    else:
        new = path.with_name(f".{path.name}.new")
        new.unlink(missing_ok=True)
        new.symlink_to(entry.target)
        new.replace(path)
    sync_path(path.parent)
