"""
The snapshots that CallFS has made, and the decisions about them.

A snapshot holds the content of one backup's directory, and its tags repeat a part of the manifest. The snapshots of
one store and node form a series. They are numbered within the repository, so that neither a wrong clock nor a new
backup disk changes their order. Snapshots without these tags are ignored.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote

from msgspec.structs import asdict

from callfs.offline.backup.retention import select_kept
from callfs.offline.generation import CLUSTER, About, Periods
from callfs.offline.reporting import CommandFailed
from callfs.storage.findings import time_text

TAG = "callfs"
_S3_TAG, _INCOMPLETE_TAG = "includes-s3", "incomplete"


class Snapshot(NamedTuple):
    """
    A snapshot.

    :param about: the fields of the manifest that its tags have.
    :param is_complete: whether the backup lacked nothing.
    """

    id: str
    about: About
    is_complete: bool = True

    def __str__(self) -> str:
        return f"{self.id[:8]} ({time_text(self.about.at)}{'' if self.is_complete else ', incomplete'})"


def tags_for(about: About, is_complete: bool = True) -> list[str]:
    """Return the tags of a backup's snapshot."""
    fields = {"store": about.store_id, "node": about.instance_id, "sequence": about.sequence, "at": about.at}
    fields |= {name: count for name, count in asdict(about.periods).items() if count}
    tags = [TAG, *(f"{name}={quote(str(value), safe='*')}" for name, value in fields.items())]
    if about.includes_s3:
        tags.append(_S3_TAG)
    if not is_complete:
        tags.append(_INCOMPLETE_TAG)
    return tags


def parse_snapshots(listing: str) -> list[Snapshot]:
    """Return the snapshots of CallFS in the output of ``restic snapshots --json``, in order of creation."""
    found = []
    for each in json.loads(listing) or ():
        tags = {name: unquote(value) for name, _, value in (tag.partition("=") for tag in each.get("tags") or ())}
        if TAG not in tags:
            continue
        with suppress(KeyError, ValueError):
            about = About(
                instance_id=tags["node"],
                store_id=tags["store"],
                at=int(tags["at"]),
                sequence=int(tags["sequence"]),
                includes_s3=_S3_TAG in tags,
                periods=Periods(*(int(tags.get(name, 0)) for name in Periods.__struct_fields__)),
            )
            found.append(Snapshot(each["id"], about, _INCOMPLETE_TAG not in tags))
    return sorted(found, key=lambda each: (each.about.sequence, each.about.at))


def series_of(about: About, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the snapshots of the same store and node as a backup."""
    return [each for each in snapshots if _origin(each.about) == _origin(about)]


def select_expired(series: Sequence[Snapshot], keep: int, periods: Periods, omits_s3: bool) -> list[Snapshot]:
    """
    Return the snapshots that the rules of the local backups do not select.

    An incomplete snapshot that stays also keeps the last complete one before it, which may have what it lacks.

    :param omits_s3: whether the newest one lacks content in S3 that is wanted. The last one with it then stays.
    """
    kept = select_kept([each.about for each in series], keep, periods)
    for index in sorted(kept):
        kept.update([earlier for earlier in range(index + 1) if series[earlier].is_complete][-1:])
    if omits_s3:
        kept.update([index for index, each in enumerate(series) if each.about.includes_s3][-1:])
    return [each for index, each in enumerate(series) if index not in kept]


def select_snapshot(snapshots: Sequence[Snapshot], wanted: str | None) -> Snapshot:
    """
    Return the snapshot to restore.

    :param wanted: the start of its ID, or ``None`` for the newest.
    :raises CommandFailed: there is none, or the choice is ambiguous.
    """
    if not snapshots:
        raise CommandFailed("the repository has no backup of CallFS; check its address")
    if wanted is not None:
        matches = [each for each in snapshots if each.id.startswith(wanted)]
        if len(matches) != 1:
            raise CommandFailed(f"{wanted} does not identify a snapshot. These exist: {_describe(snapshots)}")
        return matches[0]
    newest = list({_origin(each.about): each for each in snapshots}.values())
    if len(newest) > 1:
        raise CommandFailed(
            "the repository has the backups of several servers; choose one with --snapshot. The newest of each "
            f"are: {_describe(newest)}"
        )
    return newest[0]


def _origin(about: About) -> tuple[str, str]:
    return about.store_id, about.instance_id


def _describe(snapshots: Sequence[Snapshot]) -> str:
    by_origin: dict[tuple[str, str], list[str]] = {}
    for each in snapshots:
        by_origin.setdefault(_origin(each.about), []).append(str(each))
    return "; ".join(
        f"{', '.join(names)} of {'the cluster' if node == CLUSTER else f'node {node}'} with the store {store}"
        for (store, node), names in by_origin.items()
    )
