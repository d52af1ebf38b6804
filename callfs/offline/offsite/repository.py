"""The description of a restic repository: restic's own environment variables, in a file that a shell can source."""

import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from callfs.migrations.config import convert_encoding
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import is_file

ADDRESS, PASSWORD, CA_FILE = "RESTIC_REPOSITORY", "RESTIC_PASSWORD", "RESTIC_CACERT"
PASSWORD_FILE = f"{PASSWORD}_FILE"
KEEP_ALL = "KEEP_ALL_SNAPSHOTS"
BACKENDS = ("s3", "b2", "azure", "gs", "swift", "sftp", "rest", "rclone", "local")
COPIED_FILES = {CA_FILE: "offsite-ca.pem", "GOOGLE_APPLICATION_CREDENTIALS": "offsite-google.json"}
"""The variables that name a file, and the name of the copy that the service reads."""

_MAX_BYTES = 65_536
_ASSIGNMENT = re.compile(r"(?:export\s+)?([A-Za-z_]\w*)\s*=\s*([^\0]*)", re.ASCII)
_URL_PASSWORD = re.compile(r"(://[^/:@\s]*:)\S*@")
_SECRET_NAME = re.compile(r"(PASSWORD|PASS|SECRET|KEY|TOKEN|SAS)$")


@dataclass(frozen=True)
class Repository:
    """A restic repository, as the variables with which restic reaches and opens it."""

    variables: Mapping[str, str] = field(repr=False)

    @classmethod
    def read(cls, path: Path) -> Repository:
        """
        Return the repository that a file describes.

        :raises CommandFailed: the file is unreadable, invalid or incomplete.
        """
        variables = read_variables(path)
        if not variables.get(ADDRESS):
            raise CommandFailed(f"{path} does not set {ADDRESS}")
        if not any(variables.get(name) for name in (PASSWORD, PASSWORD_FILE, f"{PASSWORD}_COMMAND")):
            raise CommandFailed(f"{path} does not set {PASSWORD}")
        repository = cls(variables)
        if repository.directory is not None and not repository.directory.is_absolute():
            raise CommandFailed(f"{ADDRESS} in {path} is neither an absolute path nor an address that restic knows")
        return repository

    def __str__(self) -> str:
        return _URL_PASSWORD.sub(r"\1***@", self.variables[ADDRESS])

    @property
    def directory(self) -> Path | None:
        """The repository's directory, if it is in this machine's file system."""
        address = self.variables[ADDRESS]
        if has_backend(address) and not address.startswith("local:"):
            return None
        return Path(address.removeprefix("local:"))

    @property
    def keeps_all(self) -> bool:
        """Whether no snapshot may be removed, as in an append-only repository."""
        return self.variables.get(KEEP_ALL) == "yes"

    def redact(self, text: str) -> str:
        """Return a text without the password and the credentials."""
        for name, value in self.variables.items():
            if value and _SECRET_NAME.search(name):
                text = re.sub(rf"(?<!\w){re.escape(value)}(?!\w)", "***", text)
        return _URL_PASSWORD.sub(r"\1***@", text)

    def as_file(self) -> bytes:
        """Return the content of the file that :meth:`read` reads."""
        lines = ["# The off-site repository of CallFS. Keep a copy of this file away from this machine."]
        lines += [f"export {name}={shlex.quote(value)}" for name, value in sorted(self.variables.items())]
        return "".join(f"{line}\n" for line in lines).encode()


def has_backend(address: str) -> bool:
    """Return whether a text starts like the address of a repository, such as ``s3:``."""
    return address.startswith(tuple(f"{name}:" for name in BACKENDS))


def read_variables(path: Path) -> dict[str, str]:
    """
    Return the ``NAME=value`` lines of a file. A value may be quoted as in a shell, but nothing is expanded.

    :raises CommandFailed: the file is unreadable or invalid. The message quotes none of it.
    """
    try:
        with open(path, "rb") as file:
            data = file.read(_MAX_BYTES + 1)
        if len(data) > _MAX_BYTES:
            raise CommandFailed(f"{path} is larger than 64 KiB, so it is not a list of restic's variables")
        text = convert_encoding(data).decode("utf-8-sig")
    except OSError as error:
        raise CommandFailed(f"cannot read {path}: {error.strerror}") from None
    except UnicodeError:
        raise CommandFailed(f"{path} is not UTF-8 text") from None
    variables = {}
    for number, line in enumerate(map(str.strip, re.split(r"\r\n?|\n", text)), 1):
        if not line or line.startswith("#"):
            continue
        match = _ASSIGNMENT.fullmatch(line)
        if match is None:
            raise CommandFailed(f"line {number} of {path} does not have the form NAME=value")
        try:
            variables[match[1]] = _unquote(match[2])
        except ValueError:
            raise CommandFailed(f"the value in line {number} of {path} must be in single quotes") from None
    if variables.get(KEEP_ALL, "no") not in ("yes", "no"):
        raise CommandFailed(f"{KEEP_ALL} in {path} must be yes or no")
    return variables


def with_files_beside(variables: Mapping[str, str], file: Path) -> dict[str, str]:
    """Return a file's variables. Paths on the lost machine are replaced with the copies beside that file."""
    found = dict(variables)
    for name in COPIED_FILES.keys() & variables.keys():
        beside = file.absolute().parent / os.path.basename(variables[name])
        if not os.path.exists(variables[name]) and is_file(beside):
            found[name] = str(beside)
    return found


def _unquote(text: str) -> str:
    # A shell would read such a password differently, and restic run by hand could not open the repository.
    if not text.startswith("'") and re.search(r"[$`\\]", text):
        raise ValueError("ambiguous")
    value, *rest = shlex.split(text) or [""]
    if rest and not rest[0].startswith("#"):
        raise ValueError("several words")
    return value
