"""
A server's settings with their secrets, from which ``callfs setup --restore`` configures a new machine.

A backup has them only in encrypted form, as ``settings-FINGERPRINT``. The key is the recovery key if the server has
one, and otherwise a key of the store. The owner's recovery file has the recovery key, so it stays sufficient when
secrets change. All functions block.
"""

import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from callfs.config.display import revealed_value
from callfs.config.loader import LoadedConfig
from callfs.config.schema import TRIAL, Config
from callfs.encryption import files
from callfs.encryption.keys import Key
from callfs.encryption.messages import context_of
from callfs.offline.generation import OLDER_BACKUP_HINT, NoBackup
from callfs.offline.keys import BackupKeys
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.file_status import exists, matching

PREFIX = "settings-"
RECOVERY_KEY_BYTES = 32
MACHINE_SETTINGS = (
    "metadata_store.",
    "raft.",
    "dlm.",
    "backend.localfs_root_path",
    "backend.s3_cache_",
    "encryption.key_file",
    "instance_discovery.listen_addr",
    "instance_discovery.advertise_url",
)
"""The prefixes of the settings that say where a machine keeps its data and meets its peers. Each has its own."""
OFFSITE_FILES = ("offsite.env", "offsite-ca.pem", "offsite-google.json")
ACME_FILES = ("account.key", "server.pem")
FILE_SETTINGS = (
    "server.cert_file",
    "server.key_file",
    "server.acme_ca_file",
    "backend.internal_proxy_ca_file",
    "sftp.host_key_files",
)
_CONTEXT = context_of("backup", "settings")


class SavedSettings(msgspec.Struct, frozen=True, kw_only=True):
    """
    The state of a server outside its store.

    :param values: the settings that were given, by full key, as they are written in a file.
    :param files: the content of the files in :data:`FILE_SETTINGS`, by path.
    :param acme: the content of :data:`ACME_FILES`, by name.
    :param offsite: the content of :data:`OFFSITE_FILES`, by name, if the backups are sent off-site.
    :param backup_directory: the directory of the backups.
    :param keep: the number of newest backups that are kept, or 0 if it is unknown.
    """

    values: dict[str, Any]
    files: dict[str, bytes] = {}
    acme: dict[str, bytes] = {}
    offsite: dict[str, bytes] = {}
    backup_directory: str | None = None
    keep: int = 0

    def listed(self, key: str) -> list[str]:
        """Return the values of a setting that has none, one or several."""
        value = self.values.get(key) or []
        return value if isinstance(value, list) else [value]


def collect_settings(
    loaded: LoadedConfig, backup_directory: Path | None, keep: int = 0, is_offsite: bool = False
) -> SavedSettings:
    """Return the present state of a server."""
    config, defaults = loaded.config, dict(Config().items())
    values = {
        key: revealed_value(key, value)
        for key, value in config.items()
        if key != TRIAL and (key in loaded.sources or value != defaults[key])
    }
    directory = None if backup_directory is None else str(backup_directory)
    saved = SavedSettings(values=values, backup_directory=directory, keep=keep)
    for key in FILE_SETTINGS:
        saved.files.update(_read_existing(Path("/"), saved.listed(key)))
    if config.acme_path is not None:
        saved.acme.update(_read_existing(config.acme_path, ACME_FILES))
    if is_offsite and loaded.path is not None:
        saved.offsite.update(_read_existing(loaded.path.parent, OFFSITE_FILES))
    return saved


def _read_existing(directory: Path, names: Iterable[str]) -> Iterator[tuple[str, bytes]]:
    for name in names:
        if exists(directory / name):
            yield name, _read(directory / name)


def _read(path: Path) -> bytes:
    """
    Read a file.

    A link in a user's directory could lead root to any secret. There, root reads only that user's files, and files
    that are not reached through a link.
    """
    with path.open("rb") as file:
        users, status = {each.lstat().st_uid for each in path.parents} - {0}, os.fstat(file.fileno())
        if os.geteuid() == 0 and users and status.st_uid not in users:
            is_linked = status.st_nlink > 1 or Path(f"/proc/self/fd/{file.fileno()}").readlink() != path.absolute()
            if is_linked:
                raise CommandFailed(
                    f"{path} is reached through a link, and does not belong to the owner of its directory; replace "
                    "the link with a copy, or name the file by its real path"
                )
        return file.read()


def recovery_key_file(config_file: Path) -> Path:
    """Return the server's own copy of the key in the recovery file."""
    return config_file.with_name("recovery.key")


def read_recovery_key(config_file: Path) -> Key | None:
    """
    Return the server's recovery key, if it has one.

    :raises CommandFailed: its file is damaged.
    """
    path = recovery_key_file(config_file)
    try:
        secret, _, fingerprint = path.read_text().strip().partition(" ")
        key = Key(1, bytes.fromhex(secret))
        if key.fingerprint == fingerprint:
            return key
    except FileNotFoundError:
        return None
    except ValueError:
        pass
    raise CommandFailed(f"{path} is damaged; remove it, and run 'callfs setup --recovery-file FILE'")


def format_recovery_key(key: Key) -> bytes:
    """Return the content of :func:`recovery_key_file`."""
    return f"{key.secret.hex()} {key.fingerprint}\n".encode()


class SettingsOrder(NamedTuple):
    """The request that a backup include the settings. The fields are the arguments of :func:`collect_settings`."""

    loaded: LoadedConfig
    backup_directory: Path
    keep: int
    is_offsite: bool

    def save(self, generation: Path, keys: BackupKeys) -> None:
        """
        Write the settings to a backup.

        :raises CommandFailed: there is no key for them.
        """
        key = read_recovery_key(self.loaded.path) if self.loaded.path else None
        # A store keeps needing its keys after encryption is disabled, so the owner still has them.
        if key is None and keys.keyring.confirmed:
            key = keys.keyring.key(keys.number or max(keys.keyring.confirmed))
        if key is None:
            raise CommandFailed("there is no key to encrypt them with; run 'callfs setup --recovery-file FILE'")
        content, path = msgspec.json.encode(collect_settings(*self)), generation / f"{PREFIX}{key.fingerprint}"
        with files.writer(open(path, "xb", opener=partial(os.open, mode=0o600)), key, _CONTEXT) as file:
            file.write(content)
        copy_owner(path, generation)


def has_settings(generation: Path) -> bool:
    """Return whether a backup has settings, under any key."""
    return any(matching(generation, f"{PREFIX}*"))


def settings_digest(generation: Path) -> str | None:
    """Return the SHA-256 of a backup's encrypted settings, if it has any that can be read."""
    for path in matching(generation, f"{PREFIX}*"):
        with suppress(OSError):
            return hashlib.sha256(path.read_bytes()).hexdigest()
    return None


def read_settings(generation: Path, keys: Iterable[Key]) -> SavedSettings | None:
    """
    Return the settings in a backup, or ``None`` if it has none for these keys.

    :raises NoBackup: they are damaged.
    """
    for key in keys:
        path = generation / f"{PREFIX}{key.fingerprint}"
        if not exists(path):
            continue
        try:
            with files.reader(path.open("rb"), key, _CONTEXT) as file:
                return msgspec.json.decode(file.read(), type=SavedSettings)
        except (OSError, ValueError, msgspec.DecodeError) as error:
            raise NoBackup(f"the settings in {path} are damaged ({error}). {OLDER_BACKUP_HINT}") from error
    return None
