"""Rotates the keys of the users in a configuration file, and removes such users."""

import fcntl
import os
import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from callfs.cli.accounts.target import UserChangeError
from callfs.cli.config import new_key
from callfs.cli.running_daemon import reload_daemon
from callfs.config.edit import CannotEdit, with_value
from callfs.config.files import read_file, read_text
from callfs.config.loader import LoadedConfig, load
from callfs.config.sources import ConfigurationError
from callfs.config.types import is_file_reference
from callfs.runtime.durable_files import sync_directory


class UserFile:
    """
    The users in a configuration file. Every method raises :class:`UserChangeError` if it changes nothing.

    :param loaded: the loaded configuration.
    :raises UserChangeError: the configuration does not come from a file.
    """

    def __init__(self, loaded: LoadedConfig) -> None:
        if loaded.path is None:
            raise UserChangeError("the configuration comes only from environment variables; change the users there")
        self._loaded = loaded
        self._path = loaded.path.resolve()
        # Without the lock, one of two concurrent changes would undo the other. It lasts until the process exits.
        self._lock = _lock_file(self._path)
        auth = read_file(self._path).tree.get("auth") or {}
        for name in ("api_key_users", "admins"):
            if is_file_reference(reference := auth.get(name)):
                raise UserChangeError(f"auth.{name} is stored in the file {reference['file']}; change it there")
        self.keys: dict[str, Any] = dict(auth.get("api_key_users") or {})
        self.admins: list[str] = [str(name) for name in auth.get("admins") or []]
        self._admins_before = tuple(self.admins)

    def rotate(self, name: str, now: bool) -> str:
        """Give a user a new key, and return it. Unless ``now`` is true, the previous key remains valid."""
        before = self.keys[self._require_user(name)]
        if isinstance(before, Mapping):
            raise UserChangeError(f"the key of {name} is stored in the file {before.get('file')}; change it there")
        last = before if isinstance(before, str) else before[0]
        key = new_key()
        self.keys[name] = key if now else [key, last]
        self._write(name, key)
        return key

    def location_of(self, name: str) -> str:
        """Return the file and the line that have a user's keys now."""
        line = read_file(self._path).lines.get(("auth", "api_key_users", name))
        return f"{self._path}, line {line}" if line else f"{self._path}, under auth.api_key_users"

    def remove(self, name: str) -> None:
        """Remove a user."""
        del self.keys[self._require_user(name)]
        self.admins = [admin for admin in self.admins if admin != name]
        self._write(name, None)

    def _require_user(self, name: str) -> str:
        """
        Return the name of a user in the file.

        :raises UserChangeError: the user is defined elsewhere.
        """
        self._refuse_root_user(name)
        if name not in self.keys:
            source = self._loaded.sources["auth.api_key_users"]
            raise UserChangeError(f"nothing was changed: {name} is defined in the {source}. Make the change there")
        return name

    def _refuse_root_user(self, name: str) -> None:
        if name == self._loaded.config.auth.root_user:
            source = self._loaded.sources["auth.root_user"]
            raise UserChangeError(f"nothing was changed: {name} is the root user ({source}). Make the change there")

    def _write(self, name: str, key: str | None) -> None:
        """
        Rewrite the file if the result is valid, and make a running daemon reload it.

        :param name: the user being changed.
        :param key: the key that must work afterwards, or ``None`` if the user must have no key.
        :raises UserChangeError: the result is invalid, does not have the intended effect, or cannot be written.
        """
        text, is_json = read_text(self._path), self._path.suffix.lower() == ".json"
        try:
            text = with_value(text, is_json, "auth", "api_key_users", self.keys)
            if self._admins_before != tuple(self.admins):
                text = with_value(text, is_json, "auth", "admins", self.admins)
            self._replace(text, name, key)
        except CannotEdit as error:
            raise UserChangeError(f"{error}; edit {self._path} manually") from error
        except ConfigurationError as error:
            # Omit the source location, which refers to the temporary file.
            reasons = "; ".join(str(replace(problem, source="")) for problem in error.problems)
            raise UserChangeError(f"nothing was changed: {reasons}") from error
        except OSError as error:
            raise UserChangeError(f"{error.filename or self._path}: {error.strerror}") from error
        click.echo(reload_daemon(self._loaded.config), err=True)

    def _replace(self, text: str, name: str, key: str | None) -> None:
        """Validate the new text in a temporary file, then replace the old file, keeping its owner and mode."""
        before = self._path.stat()
        new = self._path.with_name(f".new-{secrets.token_hex(4)}{self._path.suffix}")
        descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            with open(descriptor, "w", encoding="utf-8") as file:
                file.write(text)
                file.flush()
                os.fchmod(descriptor, before.st_mode & 0o777)
                if (os.geteuid(), os.getegid()) != (before.st_uid, before.st_gid):
                    os.fchown(descriptor, before.st_uid, before.st_gid)
                os.fsync(descriptor)
            candidate = load(new, os.environ, Path.cwd())
            keys = [each.reveal() for each in candidate.config.auth.api_key_users.get(name, ())]
            if (key in keys) if key else not keys:
                new.rename(self._path)
                sync_directory(str(self._path.parent))
                return
            source = candidate.sources.get(f"auth.api_key_users.{name}", candidate.sources["auth.api_key_users"])
            raise UserChangeError(
                f"nothing was changed: the {source} overrides {self._path}. Make the change there"
            )
        finally:
            with suppress(FileNotFoundError):
                new.unlink()


def _lock_file(path: Path) -> int:
    """Lock a file, allowing for another process replacing it while this one waits."""
    while True:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        # Some network file systems do not support locks.
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        if os.path.samestat(os.fstat(descriptor), path.stat()):
            return descriptor
        os.close(descriptor)
