"""Downloads of source archives into a directory that keeps them between runs."""

import hashlib
import shutil
import tarfile
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

from etc.licenses.inventory import Source

_TIMEOUT = 60
_RPM_MAGIC = b"\xed\xab\xee\xdb"


class Unavailable(Exception):
    """A source archive could not be obtained. The message says why."""


def fetch(source: Source, directory: Path, *, download: bool = True) -> Path:
    """Return the verified archive in a directory, and download it first unless it is there."""
    path = directory / source.name
    if path.exists():
        try:
            _verify(source, path)
        except Unavailable as error:
            raise Unavailable(f"{error} Delete {path}.") from None
        return path
    if not download:
        raise Unavailable("It was not downloaded.")
    directory.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f"{path.name}.part")
    failures = []
    for url in (source.url, *source.mirrors):
        try:
            _download(url, partial)
            _verify(source, partial)
            return partial.rename(path)
        except Unavailable as error:
            failures.append(str(error))
        finally:
            partial.unlink(missing_ok=True)
    raise Unavailable(" A mirror: ".join(failures))


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _download(url: str, target: Path) -> None:
    try:
        with urlopen(url, timeout=_TIMEOUT) as response, target.open("wb") as file:  # noqa: S310
            shutil.copyfileobj(response, file)
            # Reading in blocks does not report a connection that ended early.
            if response.length:
                raise Unavailable("The download was cut off.")
    except (OSError, HTTPException) as error:
        raise Unavailable(f"The download failed: {error}.") from None


def _verify(source: Source, path: Path) -> None:
    if source.sha256 is not None:
        if (found := sha256(path)) != source.sha256:
            raise Unavailable(f"Its SHA-256 is {found}, not {source.sha256}.")
    elif not _is_archive(path):
        # Servers that keep robots out answer with a web page and status 200.
        raise Unavailable("It is not an archive.")


def _is_archive(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(len(_RPM_MAGIC)) == _RPM_MAGIC or tarfile.is_tarfile(path)
