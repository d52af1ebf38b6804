"""Provides the key file and its saved copy, and enables encryption. No key is ever replaced or deleted."""

import os
import secrets
import shlex
from contextlib import suppress
from pathlib import Path

from callfs.cli.connect import connect
from callfs.cli.encryption import activation
from callfs.cli.encryption.nodes import ROUTES
from callfs.cli.encryption.report import count_usage
from callfs.cli.encryption.rewriting import Rewrite
from callfs.cli.node import BATCH_TIMEOUT_SECONDS
from callfs.cli.setup.checks import WrongAnswer, check_mounted
from callfs.cli.setup.installation import Installation
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.encryption.key_file import add_key, load_keyring
from callfs.errors import KeysUnusable
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.file_status import exists, is_directory, lexists

_KEEP_OLD_SECONDS = 30 * 86_400


def is_active(config: Config, on_disks: bool = False) -> bool | None:
    """
    Return whether the node encrypts new content, or ``None`` if it may but does not respond.

    :param on_disks: whether that must include the content on the disks.
    """
    try:
        state = connect(config).get(ROUTES)
    except DaemonFailure:
        return None if activation.recorded_fingerprints(config) else False
    return bool(state["active"]) and not (on_disks and state["except_disks"])


def has_plaintext(config: Config) -> bool:
    """Return whether a responding node has plaintext content that should be encrypted."""
    usage = count_usage(connect(config, None, BATCH_TIMEOUT_SECONDS))
    return any(each["is_outdated"] and not each["key"] for each in usage)


def choose_key_file(installation: Installation) -> Path:
    """
    Return the key file, which is missing only if it is safe to create.

    :raises WrongAnswer: it is in the data directory.
    :raises KeysUnusable: it is damaged, or lacks a key that the data needs.
    """
    configured = installation.config.encryption.key_file
    path = installation.key_file
    for data in installation.data_directories:
        if path.resolve().is_relative_to(data.resolve()):
            raise WrongAnswer(f"the key file {path} is in the data directory; set encryption.key_file to another")
    recorded = activation.recorded_fingerprints(installation.config)
    if configured or recorded or lexists(path):
        load_keyring(path).check(recorded, "the data directory")
    return path


def check_safe_place(given: Path, installation: Installation, backups: Path | None, example: str) -> Path:
    """Return the real path for a file with keys, which must be away from the data and the backups."""
    path = Path(os.path.realpath(given.expanduser()))
    check_mounted(path)
    for directory in filter(None, (*installation.data_directories, backups)):
        if path.is_relative_to(directory.resolve()):
            raise WrongAnswer(f"{path} is in {directory}, beside the content that it protects; choose another disk")
    if not is_directory(path.parent):
        raise WrongAnswer(f"{path.parent} does not exist; check that its disk is mounted, or create it")
    if is_directory(path):
        raise WrongAnswer(f"{path} is a directory; name a file, such as {path / example}")
    return path


def check_saved_copy(given: Path, key_file: Path, installation: Installation, backups: Path | None) -> Path:
    """Return the real path for the saved copy. The file is missing, or has the same keys as the key file."""
    path = check_safe_place(given, installation, backups, "callfs.keys")
    if path == key_file.resolve() or (exists(path) and exists(key_file) and path.samefile(key_file)):
        raise WrongAnswer(f"{path} is the key file itself; choose a file on another disk")
    if not lexists(path):
        return path
    with suppress(KeysUnusable):
        saved = load_keyring(path)
        if not lexists(key_file):
            install = shlex.join(["install", "-m", "600", str(path), str(key_file)])
            raise WrongAnswer(
                f"{path} already has keys, but {key_file} does not exist. To keep using those keys, which existing "
                f"backups may need, run this as root and repeat the setup: {install}"
            )
        if saved.fingerprints == load_keyring(key_file).fingerprints:
            return path
    raise WrongAnswer(f"{path} exists, and is not a copy of {key_file}; choose another name")


def provide_key_file(path: Path, group: int) -> None:
    """Create the key file if it is missing, and let only root and a group read it."""
    if not exists(path):
        add_key(path, secrets.token_bytes)
    os.chown(path, 0, group)
    path.chmod(0o640)


def save_copy(key_file: Path, copy: Path) -> None:
    """Copy the key file durably to a new file."""
    write_new(copy, key_file.read_bytes())


def write_new(path: Path, content: bytes) -> None:
    """Create a private file durably. This also works on a file system without owners, such as FAT."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with open(fd, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(fd)
        sync_directory(str(path.parent))
    except BaseException:
        path.unlink()
        raise


def enable(config: Config, saved_copy: Path) -> None:
    """Enable encryption unless it covers the disks, in which case enabling it again might rotate the key."""
    if not is_active(config, on_disks=True):
        activation.enable(config, connect(config), saved_copy, except_disks=False)


def convert(config: Config) -> dict[str, str]:
    """Encrypt existing content, and return the reason for each file that was skipped, by path."""
    rewrite = Rewrite(config, connect(config, None, BATCH_TIMEOUT_SECONDS), _KEEP_OLD_SECONDS)
    rewrite.run()
    return rewrite.failed
