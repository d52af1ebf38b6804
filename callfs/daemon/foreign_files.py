"""
Finds files in the data directory or under the bucket's prefix that CallFS did not write.

Only samples are read, so the cost does not depend on the size of the store.
"""

import os
import re
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from callfs.config.files import DEFAULT_FILE_NAMES
from callfs.config.loader import LoadedConfig
from callfs.config.references import configured_paths
from callfs.config.schema import Config
from callfs.daemon.storage import SharedBucket
from callfs.errors import CallFSError, StartupError
from callfs.fs.thumbnails.cache import FILE_NAME as THUMBNAIL_CACHE
from callfs.ids import is_blob_id
from callfs.metadata.export_format import FORMAT
from callfs.runtime.file_status import exists, is_directory

_OWN_DIRECTORIES = ("blobs", "sums", "staging", "aside", "uploads", "held", "held.new")
_OWN_FILES = ("lock", "adopt", "scrubbed", "scrubbed.new", "witness", "witness.new", "identity.json.new")
_ALSO_EXPECTED = ("identity.json", "lost+found", "raft", *DEFAULT_FILE_NAMES)
_OWN_ENTRY = re.compile(r"(blobs|sums)/[0-9a-z]{2}|uploads/results|staging/\d[\w.-]*\.(parts|claims)")
"""The entries of those directories that are not named after a blob."""
_OWN_DATA_MARKERS = (("identity.json", "lock"), ("backup.json", "metadata.jsonl"), ("callfs.sqlite3",))
"""The files by which a data directory, a backup and a database are recognized."""
_SAMPLE_SIZE = 1000
_MAX_NAMED = 10


def refuse_reserved_names(root: Path) -> None:
    """
    Check that the first start in a data directory would not overwrite or delete a foreign file.

    :raises StartupError: it would.
    """
    if exists(root / "identity.json"):
        return
    names = [name for name in _OWN_DIRECTORIES if not is_directory(root / name)]
    for name in names if _is_own_lock(root / "lock") else (*names, *_OWN_FILES):
        if os.access(root / name, os.R_OK):
            raise StartupError(
                f"{root / name} was not written by CallFS, which needs that name in its data directory. Choose an "
                "empty directory for backend.localfs_root_path, start the node, and import the existing files: "
                f"callfs import {shlex.quote(str(root))} /"
            )


def refuse_cache_among_data(config: Config) -> None:
    """Raise :class:`StartupError` if deleting the read cache would delete data, or the node would clean it up."""
    if (cache := config.backend.s3_cache_path) is None:
        return
    cache, root = Path(os.path.abspath(cache)), config.backend.localfs_root_path
    data = [Path(os.path.abspath(each)) for each in config.data_paths()]
    names = () if root is None else (*_OWN_DIRECTORIES, *_OWN_FILES, "raft")
    reserved = [Path(os.path.abspath(root or ""), name) for name in names]
    if any(each.is_relative_to(cache) for each in data) or any(cache.is_relative_to(each) for each in reserved):
        raise StartupError(
            f"{cache} is used for the node's data; choose another directory for backend.s3_cache_path"
        )


def _is_own_lock(path: Path) -> bool:
    """Return whether a file looks like the lock of an interrupted first start: private, and with at most a PID."""
    with suppress(OSError):
        mode = path.lstat().st_mode
        # File systems without modes show every file as executable.
        if stat.S_ISREG(mode) and (mode & stat.S_IXUSR or not mode & stat.S_IROTH):
            with open(path, "rb") as lock:
                return bool(re.fullmatch(rb"\d*\n?", lock.read(32)))
    return False


def data_directory_notice(loaded: LoadedConfig) -> str | None:
    """Return a message for the operator if the data directory has foreign files. This call blocks."""
    if (root := loaded.config.backend.localfs_root_path) is None:
        return None
    root = Path(os.path.abspath(root))
    names = sorted(islice(_foreign_names(root, loaded), _MAX_NAMED + 1))
    if not names:
        return None
    new = Path(f"{os.path.realpath(root)}-import")
    command = _import_command(loaded, str(new))
    as_user = f"as a user who can write to {new.parent}, such as root"
    if os.path.ismount(os.path.realpath(root)):
        advice = (
            "it is a mount point, and moving them would copy them to another file system. Give the node another "
            "data directory instead, such as an empty subdirectory, and then run for each of them: "
            + _import_command(loaded, str(root / "NAME"), destination="/NAME")
        )
    elif len(names) > _MAX_NAMED or any("/" in name or not name.isprintable() for name in names):
        advice = f"{as_user}, move them to a new directory {new} with mode 0700, and then run: {command}"
    else:
        move = shlex.join(["mv", *(str(root / name) for name in names), str(new)])
        advice = f"{as_user}, run: mkdir -m 700 {shlex.quote(str(new))} && {move} && {command}"
    return _notice(f"the data directory {root}", names, f"they must be outside of the data directory; {advice}")


async def bucket_notice(loaded: LoadedConfig, bucket: SharedBucket) -> str | None:
    """Return a message for the operator if the bucket's prefix has foreign objects. Errors are ignored."""
    backend, keys = loaded.config.backend, []
    with suppress(CallFSError):
        keys = await bucket.bucket.foreign_keys(_MAX_NAMED + 1)
    if not keys:
        return None
    prefix = backend.s3_key_prefix
    url = f"s3://{backend.s3_bucket_name}/{prefix}"
    other = "store/" if prefix.startswith("c") else "callfs/"
    setting = f"backend.s3_key_prefix to {other}" if prefix else "backend.s3_bucket_name to an empty bucket"
    excluded = [word for name in ("store", "witness", "claim") for word in ("--exclude", f"callfs-{name}")]
    advice = (
        "they must be outside of this node's prefix. If the node has content in S3, move them elsewhere and import "
        f"them from there. Otherwise set {setting}, restart the node, and run: "
        f"{_import_command(loaded, *excluded, url)}"
    )
    return _notice(url, [key.removeprefix(prefix) for key in keys], advice)


def _notice(place: str, names: Sequence[str], advice: str) -> str:
    listed = ", ".join(map(repr, names[:_MAX_NAMED])) + (" and more" if len(names) > _MAX_NAMED else "")
    return (
        f"{place} holds files that CallFS does not serve and leaves unchanged: {listed}. If another server uses "
        f"them, import its URL instead of moving them. To import them, {advice}"
    )


def _import_command(loaded: LoadedConfig, *arguments: str, destination: str = "/") -> str:
    option = [] if loaded.path is None else ["-c", os.path.abspath(loaded.path)]
    return shlex.join(["callfs", "import", *option, *arguments, destination])


def _foreign_names(root: Path, loaded: LoadedConfig) -> Iterator[str]:
    """Yield relative paths. Hidden files are ignored, because the directory may be the daemon user's home."""
    real_root = Path(os.path.realpath(root))
    configured = {
        path.relative_to(real_root).parts[0]
        for each in configured_paths(loaded)
        for path in (Path(os.path.realpath(each)), Path(os.path.realpath(each.parent), each.name))
        if real_root in path.parents
    }
    # A database and a log have companions, such as the write-ahead log and rotated logs.
    with_companions = (*configured, "callfs.sqlite3", THUMBNAIL_CACHE)
    companions = tuple(name + separator for name in with_companions for separator in "-.")
    expected = {*with_companions, *_OWN_FILES, *_ALSO_EXPECTED}
    for name in _sample(root):
        if name in _OWN_DIRECTORIES and os.path.isdir(root / name):
            for entry in _sample(root / name):
                if not is_blob_id(entry.partition(".")[0]) and not _OWN_ENTRY.fullmatch(f"{name}/{entry}"):
                    yield f"{name}/{entry}"
        elif name not in expected and not name.startswith(companions) and _is_importable(root / name):
            yield name


def _is_importable(path: Path) -> bool:
    """Return whether an entry is a regular file or a directory, and is not data of CallFS."""
    if os.path.islink(path):
        return False
    if os.path.isfile(path):
        with suppress(OSError), open(path, "rb") as file:
            return FORMAT.encode() not in file.read(64)  # a metadata export
        return True
    return os.path.isdir(path) and not any(
        all(os.path.isfile(directory / name) for name in markers)
        for directory in (path, *(path / name for name in _sample(path)))
        for markers in _OWN_DATA_MARKERS
    )


def _sample(directory: Path) -> list[str]:
    with suppress(OSError), os.scandir(directory) as entries:
        return [each.name for each in islice(entries, _SAMPLE_SIZE) if not each.name.startswith(".")]
    return []
