"""
Estimates the room that the next backups need, and how many old ones must go for it. Everything here blocks.

The estimates only produce warnings and advice. No backup is ever removed because of them.
"""

import os
import shlex
import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from callfs.offline.backup.retention import select_kept
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import BLOBS, CLUSTER, METADATA, About, Periods, history, read_manifest
from callfs.offline.lines import acting_as, may_expire
from callfs.runtime.disk_space import free_bytes, is_disk_full_error
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import count_text, size_text

_WARNING_RUNS = 2
_BLOCK_BYTES = 512


class Advice(NamedTuple):
    """
    A way to make room for backups.

    :param kind: a stable name for the remedy. A change of it is notified.
    """

    kind: str
    text: str


def series_of(directory: Path, instance_id: str) -> list[Path]:
    """Return a node's backups of its latest store, oldest first."""
    return list(_manifests(directory, instance_id))


def _manifests(directory: Path, instance_id: str) -> dict[Path, About]:
    found = list(history(directory, instance_id).items())
    return {path: about for path, about in found if about.store_id == found[-1][1].store_id}


def _expirable(directory: Path, instance_id: str, own: About | None) -> dict[Path, About]:
    """Return the backups to which a store's rules apply. Without its manifest, it is taken for the owner."""
    if not (series := _manifests(directory, instance_id)):
        return {}
    own = own or acting_as(list(series.values()), None)
    return {path: about for path, about in series.items() if may_expire(own, about)}


def is_full_error(error: OSError, directory: Path) -> bool:
    """Return whether an error means that the backup disk is full. A failed copy also names its source."""
    names = [Path(each).absolute() for each in (error.filename, error.filename2) if isinstance(each, str | Path)]
    return is_disk_full_error(error) and (not names or any(each.is_relative_to(directory) for each in names))


def describe(directory: Path) -> str:
    """Describe the free space for a directory, which need not exist yet."""
    return f"{size_text(_free(directory))} free"


def is_filling_up(directory: Path, instance_id: str) -> bool:
    """Return whether the disk has less room than it should have after a backup."""
    return _free(directory) < _reserve(series_of(directory, instance_id))


def failed_bytes(directory: Path, instance_id: str, root: Path | None) -> int:
    """Estimate the size of a backup that did not fit."""
    free = _free(directory)
    if root is None or instance_id == CLUSTER:
        return 2 * free + 1
    newest = series_of(directory, instance_id)[-1:]
    saved = [BlobTree(each / BLOBS, key=read_manifest(each).key) for each in newest]
    live, total = BlobTree(root / BLOBS), 0
    for blob_id in live.ids():
        if not any(os.path.lexists(each.location(blob_id)) for each in saved):
            with suppress(FileNotFoundError):
                total += live.size(blob_id)
    return max(total, free + 1)


def held_back(
    directory: Path, instance_id: str, keep: int, periods: Periods, own: About | None = None
) -> list[Path]:
    """Return the backups that remain after a rotation, although its rules do not select them."""
    if not (series := _expirable(directory, instance_id, own)):
        return []
    manifests = list(series.values())
    selected = select_kept(manifests, keep, periods)
    return [each for index, each in enumerate(series) if index not in selected]


def advise(
    directory: Path, instance_id: str, needed: int = 0, held: Collection[Path] = (), own: About | None = None
) -> Advice:
    """
    Return the step that makes room for ``needed`` more bytes, and for the backups after that.

    :param held: the backups that pruning is known not to remove.
    :param own: the manifest that has the store's line.
    """
    series = list(_expirable(directory, instance_id, own))
    lacking, freed = max(1, needed + _reserve(series) - _free(directory)), 0
    otherwise = f"free up at least {size_text(lacking)} on that disk, or use a larger one"
    staying: list[Path] = []
    for count, (older, newer) in enumerate(pairwise(series), 1):
        if older in held:
            staying.append(older)
            continue
        freed += _unshared_bytes(older, newer, *staying[-1:])
        if freed >= lacking:
            command = _prune_command(directory, instance_id, len(series) - count)
            removed = count_text(count - len(staying), "old backup")
            return Advice("prune", f"run {command} to remove {removed}, or {otherwise}")
    if freed:
        text = f"{otherwise} (removing the old backups would free only {size_text(freed)})"
        return Advice("prune_insufficient", text)
    return Advice("free_space", otherwise)


def tree_bytes(directory: Path) -> int:
    """Return the space that the files below a directory take."""
    return sum(status.st_blocks for _, status in _files(directory)) * _BLOCK_BYTES


def _prune_command(directory: Path, instance_id: str, keep: int) -> str:
    scope = ["--cluster"] if instance_id == CLUSTER else []
    return shlex.join(["callfs", "backup", "--prune", *scope, "--keep", str(keep), str(directory)])


def _reserve(series: Sequence[Path]) -> int:
    """Return the room for two usual backups, and at least a tenth of the disk or one whole backup."""
    if not series:
        return 0
    disk, whole = shutil.disk_usage(series[-1]), tree_bytes(series[-1])
    growth = 0
    with suppress(FileNotFoundError):
        growth = (series[-1] / METADATA).stat().st_size
    if len(series) > 1 and disk.free < _WARNING_RUNS * whole:
        # One large import is not the usual growth.
        recent = [_unshared_bytes(newer, older) for older, newer in pairwise(series[-3:])]
        if len(recent) == 1:
            recent.append(tree_bytes(series[0]))
        growth = min(recent)
    return max(_WARNING_RUNS * growth, min(disk.total // 10, whole))


def _unshared_bytes(backup: Path, *others: Path) -> int:
    """Return the space of a backup's files that are not hard links to those of some others."""
    blocks = 0
    for name, status in _files(backup):
        if status.st_nlink == 1 or not any(_is_same_file(status, f"{other}{name}") for other in others):
            blocks += status.st_blocks
    return blocks * _BLOCK_BYTES


def _is_same_file(status: os.stat_result, path: str) -> bool:
    with suppress(OSError):
        return os.path.samestat(status, os.lstat(path))
    return False


def _files(directory: Path) -> Iterator[tuple[str, os.stat_result]]:
    for parent, _, names in os.walk(directory):
        relative = parent.removeprefix(str(directory))
        for name in names:
            with suppress(FileNotFoundError):
                yield f"{relative}/{name}", os.lstat(f"{parent}/{name}")


def _free(directory: Path) -> int:
    return free_bytes(directory if exists(directory) else directory.parent)
