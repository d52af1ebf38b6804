"""The newest backups at the source of a restore, which its installation records. Everything here blocks."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.offline.generation import SOURCE, About, backups_of, read_manifest
from callfs.offline.lineage import Seen
from callfs.offline.lines import heads
from callfs.runtime.durable_files import replace_durably


def seen_in(backups: Sequence[About]) -> Seen:
    """Return what a restore records about the backups at its source."""
    positions = tuple(each.position for each in heads(backups) if each.position.epochs)
    return Seen(positions, 0 if positions or not backups else backups[-1].at)


def note_source(generation: Path, snapshots: Sequence[About]) -> None:
    """Record in a downloaded backup which snapshots its repository has."""
    with suppress(OSError):  # the restored installation then may need --take-over
        replace_durably(generation / SOURCE, msgspec.json.encode(seen_in(snapshots)), 0o644)


def seen_at_source(generation: Path) -> Seen:
    """Return the newest backups beside a backup, and in the repository from which it was downloaded."""
    about, neighbors = read_manifest(generation), {}
    with suppress(OSError):
        neighbors = backups_of(generation.resolve().parent, about.store_id)
    seen = seen_in(list(neighbors.values()) or [about])
    with suppress(OSError, msgspec.DecodeError):
        seen += msgspec.json.decode((generation / SOURCE).read_bytes(), type=Seen)
    return seen
