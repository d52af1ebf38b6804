"""The recovery file, which the owner keeps away from the server. See :mod:`callfs.offline.saved_settings`."""

import json
import secrets
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.cli.setup.backups import present_store
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.encryption import check_safe_place, write_new
from callfs.cli.setup.installation import Installation
from callfs.encryption.keys import Key
from callfs.offline.saved_settings import (
    RECOVERY_KEY_BYTES,
    SavedSettings,
    collect_settings,
    format_recovery_key,
    read_recovery_key,
    recovery_key_file,
)
from callfs.runtime.durable_files import replace_durably, sync_directory
from callfs.runtime.file_status import exists, lexists


class RecoveryFile(msgspec.Struct, frozen=True, kw_only=True):
    """
    The content of the file, which is JSON.

    :param secret: the recovery key, which opens the settings in each later backup.
    :param fingerprint: the fingerprint of that key, which detects damage.
    :param settings: the settings when the file was written. They serve a backup that has none.
    """

    about: str = "Keep this secret. To use it, run: callfs setup --restore BACKUP --recovery-file FILE"
    store_id: str | None
    secret: bytes
    fingerprint: str
    settings: SavedSettings

    @property
    def key(self) -> Key:
        """The recovery key."""
        return Key(1, self.secret)


def read(path: Path) -> RecoveryFile:
    """Read a recovery file, or raise :class:`WrongAnswer`."""
    try:
        content = path.expanduser().read_bytes()
    except OSError as error:
        raise WrongAnswer(f"cannot read the recovery file {path}: {error.strerror}") from None
    with suppress(ValueError, RecursionError, msgspec.ValidationError):
        found = msgspec.convert(json.loads(content), RecoveryFile)
        if found.key.fingerprint == found.fingerprint:
            return found
    raise WrongAnswer(f"{path} is damaged or is not a recovery file; for an encryption key, use --saved-copy")


def is_valid(path: Path) -> bool:
    """Return whether a file is an intact recovery file."""
    try:
        read(path)
    except WrongAnswer:
        return False
    return True


def check_place(given: Path, installation: Installation, backups: Path | None) -> Path:
    """Return the real path for the file. It is missing, or is a recovery file of this server."""
    path = check_safe_place(given, installation, backups, "callfs.recovery")
    if path.parent == installation.config_file.parent.resolve():
        raise WrongAnswer(f"{path} would be lost together with the configuration; choose another disk")
    key = read_recovery_key(installation.config_file)
    if not lexists(path):
        return path
    with suppress(WrongAnswer):
        if key is not None and read(path).fingerprint == key.fingerprint:
            return path
    raise WrongAnswer(f"{path} exists, and is not the recovery file of this server; choose another name")


def is_current(path: Path, installation: Installation, backups: Path | None) -> bool:
    """Return whether the file exists and has the present settings."""
    return exists(path) and read(path).settings == collect_settings(installation.load(), backups)


def write(path: Path, installation: Installation, backups: Path | None) -> None:
    """Write the file. The server gets a new key only afterwards, so no backup needs a key that the owner lacks."""
    loaded = installation.load()
    key = read_recovery_key(installation.config_file) or Key(1, secrets.token_bytes(RECOVERY_KEY_BYTES))
    content = RecoveryFile(
        store_id=present_store(loaded.config),
        secret=key.secret,
        fingerprint=key.fingerprint,
        settings=collect_settings(loaded, backups),
    )
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    write_new(temporary, msgspec.json.format(msgspec.json.encode(content)) + b"\n")
    temporary.replace(path)
    sync_directory(str(path.parent))
    owner = 0, installation.account.pw_gid
    replace_durably(recovery_key_file(installation.config_file), format_recovery_key(key), 0o640, owner)
