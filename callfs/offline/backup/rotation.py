"""
Removal of old backups.

The backups of one node, or of the cluster, and of one metadata store form a series. Their sequence numbers order
it, and ``retention`` selects the ones to keep among those with usable metadata. Any other backup is removed, unless
it is the last one with intact content for a file that the selected ones list. Content is compared by digest, so
neither a backup's key nor new blob IDs matter. A backup whose keys are unavailable is left alone.

Only the backups that :func:`callfs.offline.lines.may_expire` leaves to the store take part.

The last complete backup also stays while newer ones omit the content on other nodes or, unless the owner has chosen
that, the content in S3. A node's backup that stood in for one of the cluster belongs to the cluster's series,
but does not take the place of one of its backups.
"""

import heapq
import hmac
import os
import shutil
import sqlite3
from collections import deque
from collections.abc import Callable, Collection, Mapping, Set
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.storage.stored import damaged_ids
from callfs.migrations.backups import undecided_parts
from callfs.model import INLINE
from callfs.offline.backup.retention import select_kept
from callfs.offline.backup.verify import check_origin
from callfs.offline.catalog import Inventory, blobs_needed, index_error
from callfs.offline.content import ContentReader
from callfs.offline.generation import CLUSTER, METADATA, About, NoBackup, Periods, backups_of, history
from callfs.offline.keys import BackupKeys, confirm_backup
from callfs.offline.lines import acting_as, may_expire
from callfs.offline.reporting import SILENT, Reporter
from callfs.runtime.disk_space import is_disk_full_error
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.file_status import is_symlink, matching
from callfs.runtime.quantities import count_text


class Holdings(NamedTuple):
    """
    The content of a backup, by SHA-256.

    :param intact: the content that it has intact, among that which was asked for.
    :param lacking: the content that it lists but does not have intact, each with the path of a file.
    """

    intact: Set[bytes]
    lacking: Mapping[bytes, str]


class Rotation(NamedTuple):
    """
    The decision on the old backups of a series.

    :param held: the old backups that stay, each with the paths of the files for which it is needed.
    """

    removed: list[Path]
    held: dict[Path, list[str]]


Examine = Callable[[Path, Collection[bytes]], Holdings | None]
"""
Returns a backup's holdings of some digests, or ``None`` if it is unusable.

If there are no digests, it reports all lacking content instead, except perhaps what it has already reported for a
newer backup. Memory use therefore depends only on the amount of damage.
"""


class _IntactDigests:
    """
    The digests of the content that the kept backups are known to have intact, in a temporary database.

    A rewrite changes all blob IDs, so only a digest shows that an older backup need not be read.

    :param is_needed: whether a rewrite is possible. Otherwise nothing is recorded.
    """

    def __init__(self, is_needed: bool) -> None:
        self.database = sqlite3.connect("")
        self.database.execute("CREATE TABLE intact (name PRIMARY KEY) WITHOUT ROWID")
        self._is_needed = is_needed
        self._secret = os.urandom(32)  # the file must not reveal the digests of an encrypted backup

    def add(self, digest: bytes) -> None:
        if self._is_needed:
            self.database.execute("INSERT OR IGNORE INTO intact VALUES (?)", self._row(digest))

    def __contains__(self, digest: bytes) -> bool:
        return bool(self.database.execute("SELECT 1 FROM intact WHERE name = ?", self._row(digest)).fetchall())

    def _row(self, digest: bytes) -> tuple[bytes]:
        return (hmac.digest(self._secret, digest, "sha256")[:16],)


def plan_rotation(series: Mapping[Path, About], keep: int, examine: Examine) -> Rotation:
    """
    Decide which backups to remove. Only ``examine`` does I/O.

    :param series: the backups, oldest first. The newest has the calendar rules.
    :param keep: the number of newest backups to keep in addition.
    """
    plan, usable = Rotation([], {}), list(series)
    periods = series[usable[-1]].periods
    kept: list[Path] = []
    lacking: dict[bytes, str] = {}
    selected: set[Path] = set()
    while True:
        selected.update(usable[index] for index in select_kept([series[each] for each in usable], keep, periods))
        if not (old := [each for each in usable if each not in selected]):
            return plan
        for backup in [each for each in reversed(usable) if each in selected and each not in kept]:
            if (found := examine(backup, ())) is None:
                usable.remove(backup)  # it stays, but another one must take its place
                break
            kept.append(backup)
            lacking = {**found.lacking, **lacking}
        else:
            break
    for backup in kept:
        if lacking and (found := examine(backup, lacking)) is not None:
            lacking = {digest: path for digest, path in lacking.items() if digest not in found.intact}
    for backup in reversed(old):
        found = examine(backup, lacking) if lacking else Holdings(set(), {})
        if found is None:
            plan.held[backup] = sorted(lacking.values())  # the failure may be temporary
        elif needed := lacking.keys() & found.intact:
            plan.held[backup] = sorted(map(lacking.pop, needed))
        else:
            plan.removed.insert(0, backup)
    return plan


def prune_backups(
    directory: Path,
    keep: int,
    instance_id: str,
    *,
    created: Path | None = None,
    own: About | None = None,
    store_id: str | None = None,
    periods: Periods | None = None,
    spared: Collection[Path] = (),
    excludes_s3: bool = False,
    continued: str | None = None,
    report: Reporter = SILENT,
    keys: Keyring | None = None,
) -> int:
    """
    Remove the old backups in the series of a node's latest backup, and return their number. This call blocks.

    :param keep: the number of newest backups to keep, besides those that the latest one's calendar rules select.
    :param instance_id: the node, or :data:`callfs.offline.generation.CLUSTER`.
    :param created: the backup that was just created and verified. Its blobs are not read again.
    :param own: the manifest that has the store's line. It defaults to that of ``created``, or else of the owner.
    :param store_id: selects the series of this store instead.
    :param periods: replaces the latest backup's calendar rules.
    :param spared: backups that stay in any case.
    :param excludes_s3: whether the operator has decided that files that are only in S3 need no backup.
    :param continued: a node whose earlier backups the series continues, because it has grown into the cluster.
    :raises OSError: a backup could not be removed.
    """
    for leftover in matching(directory, "*.going"):
        # It may belong to another node, which may be removing it right now.
        shutil.rmtree(leftover, ignore_errors=True)
    if not (found := history(directory, instance_id, store_id)):
        return 0
    store_id = list(found.values())[-1].store_id
    if own is None:
        own = (
            found[created]
            if created in found
            else acting_as([each for each in found.values() if each.store_id == store_id], None)
        )
    if continued is not None:
        first_at = min(each.at for each in found.values() if each.store_id == store_id)
        earlier = history(directory, continued, store_id)
        found = {generation: about for generation, about in earlier.items() if about.at < first_at} | found
    if instance_id == CLUSTER:
        found = _with_stand_ins(found, backups_of(directory, store_id))
    series, keys_of = {}, {}
    for generation, about in found.items():
        if about.store_id != store_id or not may_expire(own, about):
            continue
        try:
            keys_of[generation], series[generation] = confirm_backup(keys, generation), about
        except KeysUnusable as error:
            report.warn(f"Warning: {error}. That backup is never removed automatically.")
    if not series:
        return 0
    if periods is not None:
        series = {generation: replace(about, periods=periods) for generation, about in series.items()}
    wants_s3 = not (excludes_s3 or list(series.values())[-1].excludes_s3)
    # With tiering, every backup is the last one with some file, so none would ever be removed.
    newest = list(series.values())[-1]
    is_undecided = "s3" in undecided_parts(newest, instance_id == CLUSTER)
    excludes_s3 = not wants_s3 or not any(
        each.includes_s3 for each in (series.values() if is_undecided else [newest])
    )

    surveyed: list[Path] = []
    scanned: dict[Path, Inventory] = {}
    digests = _IntactDigests(any(each.fingerprints for each in series.values()))

    def examine(generation: Path, wanted: Collection[bytes]) -> Holdings | None:
        # A blob is read only in the newest backup that has it.
        known = [generation] if generation == created else [] if wanted else surveyed[-1:]
        inventory = Inventory(generation, found[generation].instance_id, keys_of[generation])
        try:
            reader = ContentReader(known, keys=keys)
            with digests.database:  # a backup that proves to be unusable vouches for nothing
                holdings = _holdings(
                    generation,
                    found[generation],
                    keys_of[generation],
                    inventory,
                    wanted,
                    reader,
                    excludes_s3,
                    digests,
                    generation == created,
                )
        except sqlite3.Error as error:
            raise index_error(error) from error
        except NoBackup as error:
            report.warn(f"Warning: {generation} does not count as a backup: {error}")
            return None
        surveyed.append(generation)
        scanned[generation] = inventory
        return holdings

    def is_complete(generation: Path) -> bool:
        about = found[generation]
        if (inventory := scanned.get(generation)) is None:
            inventory = Inventory(generation, about.instance_id, keys_of[generation])
            try:
                deque(inventory.blob_files(), 0)
            except NoBackup:
                return False
        return not inventory.has_gap(wants_s3 and not about.includes_s3)

    def has_all_objects(generation: Path) -> bool:
        inventory = Inventory(generation, found[generation].instance_id, keys_of[generation])
        reader = ContentReader([generation], keys=keys)
        try:
            return all(
                reader.has_pieces(each.content) for each in filter(inventory.is_only_in_s3, inventory.skim())
            )
        except NoBackup:
            return False

    with closing(digests.database):
        plan = plan_rotation(series, keep, examine)
    for complete in filter(is_complete, reversed(series)) if plan.removed else ():
        if complete in plan.removed:
            plan.removed.remove(complete)
            report.warn(f"Kept {complete}, because it is the last complete backup.")
        # The plan has not looked for the objects that a backup lacks because the bucket was unavailable.
        if not (wants_s3 and excludes_s3 and found[complete].includes_s3) or has_all_objects(complete):
            break
    for generation, paths in plan.held.items():
        files = count_text(len(paths), "file")
        report.warn(f"Kept {generation}, because newer backups lack the content of {files}, such as {paths[0]}")
    if instance_id == CLUSTER and any(each.is_stand_in for each in series.values()):
        whole = [generation for generation, about in series.items() if not about.is_stand_in]
        selected = select_kept([series[each] for each in whole], keep, newest.periods) if whole else ()
        spared = [*spared, *(whole[index] for index in selected)]
    removed = [each for each in plan.removed if each.resolve() not in map(Path.resolve, spared)]
    for generation in removed:
        _remove(generation)
    return len(removed)


def _with_stand_ins(series: dict[Path, About], backups: Mapping[Path, About]) -> dict[Path, About]:
    """Insert the stand-ins that precede the newest backup of a cluster into its series."""
    last_at = list(series.values())[-1].at
    stand_ins = [
        (path, about)
        for path, about in backups.items()
        if about.is_stand_in and about.at < last_at and path not in series
    ]
    return dict(heapq.merge(stand_ins, series.items(), key=lambda item: item[1].at))


def _remove(generation: Path) -> None:
    """Delete a backup in such a way that a partly deleted one is not mistaken for a complete one."""
    try:
        generation = generation.rename(generation.with_name(f"{generation.name}.going"))
    except OSError as error:
        if not is_disk_full_error(error) or is_symlink(generation):
            raise
        (generation / METADATA).unlink(missing_ok=True)
    sync_directory(os.path.realpath(generation.parent))
    with suppress(FileNotFoundError):
        shutil.rmtree(generation)


def _holdings(
    generation: Path,
    about: About,
    keys: BackupKeys,
    inventory: Inventory,
    wanted: Collection[bytes],
    known: ContentReader,
    excludes_s3: bool,
    digests: _IntactDigests,
    is_verified: bool,
) -> Holdings:
    """
    See :data:`Examine`. Content that ``known`` has is not read.

    :param digests: is used and extended only if nothing is wanted, which means that the backup is kept.
    :param is_verified: whether ``known`` is this backup itself.
    """
    reader = ContentReader([generation], keys=keys.keyring)
    intact, lacking = set(), {}
    if wanted:
        files = inventory.all_files()
    else:
        files = inventory.blob_files() if about.metadata_crc32 is None else inventory.skim(about.metadata_crc32)
    for file in files:
        is_inline, own = file.content.placement == INLINE, inventory.own_blobs(file)
        if inventory.is_only_in_s3(file):
            has_whole = not excludes_s3 or about.includes_s3 or bool(damaged_ids(file.inode))
        else:
            has_whole = is_inline or about.instance_id == CLUSTER or len(own) >= blobs_needed(file.content)
        # The backup of one node may be responsible for only some shards of a file.
        for content in [file.content] if has_whole else own:
            if wanted and content.sha256 not in wanted:
                continue
            is_known = not is_inline and known.has_pieces(content)
            if not (wanted or is_known) and content.sha256 in digests:
                continue
            if not is_known and not reader.can_read(
                InodeRecord(inode=replace(file.inode, blob=content), content=file.data)
            ):
                lacking[content.sha256] = file.path
            elif wanted:
                intact.add(content.sha256)
            elif is_verified or not is_known:
                digests.add(content.sha256)
    check_origin(generation, about, inventory)
    return Holdings(intact, lacking)
