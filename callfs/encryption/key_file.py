"""The key file, which has one line per key: its number, its secret and a checksum. This module blocks."""

import fcntl
import hashlib
import os
import re
import stat
from collections.abc import Callable
from pathlib import Path

from callfs.encryption.keys import MAX_KEY_NUMBER, SECRET_BYTES, Key, Keyring
from callfs.errors import KeysUnusable
from callfs.migrations.config import convert_encoding
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import exists, lexists

_MAX_BYTES = 64 * 1024
_HEADER = "# CallFS encryption keys. Keep a copy elsewhere, and never change or remove a line.\n"
_LINE = re.compile(r"([1-9][0-9]?)\s+([0-9a-f]{64})\s+([0-9a-f]{8})")


def load_keyring(path: Path | None) -> Keyring:
    """
    Return the unconfirmed keys in a key file, or an empty keyring for ``None``.

    :raises KeysUnusable: the file is unreadable, damaged or empty.
    """
    if path is None:
        return Keyring()
    if not (keys := _parse(path, _text(path, _read(path)))):
        raise KeysUnusable(f"the key file {path} contains no key; restore it from its saved copy")
    return Keyring(keys, path)


def add_key(path: Path, token_bytes: Callable[[int], bytes]) -> Key:
    """
    Create a key file or append a key to it, atomically and durably.

    :raises KeysUnusable: the file is not a key file, is full, or cannot be written. It is unchanged.
    """
    path = Path(os.path.realpath(path))
    try:
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)  # a concurrent call would drop this key, or reuse its number
            return _add_key(path, token_bytes(SECRET_BYTES))
        finally:
            os.close(directory)
    except OSError as error:
        raise KeysUnusable(f"the key file {path} cannot be written: {error.strerror}") from error


def _add_key(path: Path, secret: bytes) -> Key:
    if lexists(temporary := path.with_name(f"{path.name}.new")):
        raise KeysUnusable(f"{temporary} is in the way of a temporary file; move it elsewhere")
    old = _read(path) if exists(path) else b""
    text = _text(path, old) or _HEADER
    key = Key(max((each.number for each in _parse(path, text)), default=0) + 1, secret)
    if key.number > MAX_KEY_NUMBER:
        raise KeysUnusable(f"the key file {path} already has key {MAX_KEY_NUMBER}, which is the last possible one")
    end = "\r\n" if "\r\n" in text else "\n"
    text += f"{'' if text.endswith(end) else end}{key.number} {secret.hex()} {_checksum(key)}{end}"
    replace_durably(path, text.encode(), *_permissions(path, bool(old)))
    return key


def _permissions(path: Path, has_content: bool) -> tuple[int, tuple[int, int] | None]:
    """Return the mode and owner to write. If root creates a key file, the directory's user or group may read it."""
    status = (path if has_content else path.parent).stat()
    owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 else None
    if has_content:
        return stat.S_IMODE(status.st_mode), owner
    return 0o640 if owner is not None and status.st_uid == 0 != status.st_gid else 0o600, owner


def _read(path: Path) -> bytes:
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
            os.set_blocking(file.fileno(), True)  # only opening a named pipe without a writer must not wait
            data = file.read(_MAX_BYTES + 1)
    except OSError as error:
        advice = "check its path and permissions, or restore it from its saved copy"
        raise KeysUnusable(f"the key file {path} cannot be read ({error.strerror}); {advice}") from error
    if len(data) > _MAX_BYTES:
        raise KeysUnusable(f"{path} is not a key file: it is larger than {_MAX_BYTES // 1024} KiB")
    return data


def _text(path: Path, data: bytes) -> str:
    try:
        return convert_encoding(data).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise KeysUnusable(f"{path} is not a key file: it is not UTF-8 text") from None


def _parse(path: Path, text: str) -> list[Key]:
    """Return the keys. A message never quotes a line, because it may hold most of a secret."""
    keys: dict[int, Key] = {}
    for position, line in enumerate(text.splitlines(), 1):
        if not (line := line.partition("#")[0].strip().lower()):
            continue
        where = f"line {position} of the key file {path}"
        if (found := _LINE.fullmatch(line)) is None or int(found[1]) > MAX_KEY_NUMBER:
            raise KeysUnusable(f"{where} is not a key; check the path, or restore the file from its saved copy")
        key = Key(int(found[1]), bytes.fromhex(found[2]))
        if _checksum(key) != found[3]:
            raise KeysUnusable(f"{where} does not match its checksum; restore the file from its saved copy")
        if keys.setdefault(key.number, key).secret != key.secret:
            raise KeysUnusable(f"{where} is a second key {key.number}; restore the file from its saved copy")
    return list(keys.values())


def _checksum(key: Key) -> str:
    return hashlib.sha256(bytes([key.number]) + key.secret).hexdigest()[:8]
