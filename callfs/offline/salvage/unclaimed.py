"""Turns the unclaimed blobs into files; see :mod:`callfs.jobs.maintenance.fsck_hold`."""

import hashlib
import secrets
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.backends.interfaces import BlobDamaged, BlobMissing, IBlobBackend
from callfs.crc_digests import is_crc_digest
from callfs.encryption.keys import Fingerprints
from callfs.errors import (
    BadRequest,
    Conflict,
    FileAlreadyExists,
    InvalidPath,
    ParentNotADirectory,
    PermissionDenied,
)
from callfs.ids import new_blob_id, new_content_id, new_inode_ids
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.rewinds.alarm import restore_keys
from callfs.metadata.commands import CreateFile
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.layout import location_of
from callfs.model import ROOT_INODE_ID, BlobRef, Principal
from callfs.offline.generation import name_for
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.salvage.directories import AdoptedDirectories
from callfs.offline.salvage.fencing import Fence
from callfs.offline.salvage.reassembly import reassemble
from callfs.offline.salvage.recovered_tree import RECOVERED, RecoveredTree
from callfs.offline.salvage.survey import MAX_READ_BYTES, BlobSource
from callfs.runtime.quantities import count_text


class Adopted(NamedTuple):
    """
    The counts of an adoption.

    :param incomplete: the problems that are sets of shards which form no file.
    :param newer_directory: the directory of the files whose paths were taken, if there are any.
    """

    files: int
    problems: int
    incomplete: int
    newer_directory: str | None


async def adopt_unclaimed(
    store: IMetadataStore,
    environment: Environment,
    sources: Mapping[str, BlobSource],
    call: Callable[..., Any],
    bucket: IBlobBackend | None = None,
) -> Adopted:
    """
    Create a file for each unclaimed blob or set of shards.

    A file is private to its writer. It gets the path in its label if that is free, and replaces nothing.
    Content that the file at that path already has, as after a rewrite, stays unclaimed.

    :param sources: the disks and the bucket, by location.
    :param call: runs a function on the reactor thread, and waits for its result.
    :param bucket: the bucket, if it is a source.
    """
    await _record_keys(store, environment, sources.values())
    is_held, tree, now = await held_blobs(store), RecoveredTree(sources), environment.now()
    await environment.in_thread(
        tree.survey, lambda each: is_held(each) and not call(store.named_blobs, [each]), False
    )
    incomplete = len(tree.problems)
    await environment.in_thread(tree.arrange)
    adopted, problems = 0, list(tree.problems)
    duplicates, newer_directory = 0, None
    fallback, fence = f"{RECOVERED}-{name_for(now)}", Fence(store, bucket, problems.append)
    directories = AdoptedDirectories(store, now, environment.report.say)
    for record in tree.records(now):
        if not isinstance(record, InodeRecord) or (inode := record.inode).id == ROOT_INODE_ID:
            continue
        if inode.blob is not None and await store.named_blobs([each.id for each in inode.blob.stored_blobs()]):
            continue  # a running node has published it since the survey
        try:
            path, directory = inode.path, None
            if paths.is_within(path, RECOVERED):
                path = await directories.private(RECOVERED) + path.removeprefix(RECOVERED)
            if inode.blob is None:
                with suppress(FileAlreadyExists, ParentNotADirectory):
                    await directories.add(path, inode)
                continue
            if not await _is_free(store, path):
                existing = await store.get(path)
                if existing and await environment.in_thread(_is_duplicate, inode.blob, existing.blob, sources):
                    duplicates += 1
                    continue
                directory = await directories.private(fallback)
                path = directory + inode.path
                await directories.prepare_for(path, inode.owner)
            if not await fence.adopt(inode, now, partial(_create_file, store, record, path, now)):
                continue
        except BlobMissing, BlobDamaged:
            problems.append(f"not adopted (its object has changed or is gone; try again): {inode.path}")
        except (
            Conflict,
            FileAlreadyExists,
            ParentNotADirectory,
            BadRequest,
            InvalidPath,
            PermissionDenied,
        ) as error:
            problems.append(f"not adopted ({error}): {inode.path}")
        else:
            adopted += 1
            newer_directory = directory or newer_directory
            origin = tree.origin(inode.path)
            environment.report.say(f"adopted: {path} ({origin})" if origin else f"adopted: {path}")
    problems += tree.warnings
    if duplicates:
        environment.report.say(
            f"Skipped {count_text(duplicates, 'duplicate')} of intact files at the same paths. Their blobs stay "
            "unclaimed and take space until you run 'callfs fsck --discard-unclaimed'."
        )
    for problem in problems:
        environment.report.warn(problem)
    return Adopted(adopted, len(problems), incomplete, newer_directory)


def _is_duplicate(found: BlobRef, existing: BlobRef | None, disks: Mapping[str, BlobSource]) -> bool:
    """Return whether a file has the same content, and the disks prove that it is intact. This call blocks."""
    if existing is None or existing.size != found.size:
        return False
    if existing.sha256 != found.sha256 and not is_crc_digest(existing.sha256):
        return False
    if existing.shards:
        return (result := reassemble(existing, disks)) is not None and result.sha256 == found.sha256
    for copy in existing.stored_blobs():
        if disk := disks.get(location_of(copy)):
            with suppress(OSError, CommandFailed):
                hasher = hashlib.sha256()
                for offset in range(0, copy.size or 1, MAX_READ_BYTES):
                    hasher.update(disk.read(copy.id, offset, min(MAX_READ_BYTES, copy.size - offset)))
                if hasher.digest() == found.sha256:
                    return True
    return False


def enabled_key_text(number: int) -> str:
    """Return the message for a store whose record of the keys was reconstructed."""
    return (
        f"The store's encryption settings were lost, so new content is now encrypted with key {number}, also on "
        "the disks. To change that, run 'callfs encryption enable' or 'disable'."
    )


async def _record_keys(store: IMetadataStore, environment: Environment, disks: Iterable[BlobSource]) -> None:
    """Add the keys that the disks have used since the backup. No daemon could read the adopted files otherwise."""
    keys: Fingerprints = {}
    for disk in disks:
        keys |= await environment.in_thread(disk.fingerprints)
    if number := await restore_keys(store, environment.now(), keys):
        environment.report.warn(enabled_key_text(number))


async def _is_free(store: IMetadataStore, path: str) -> bool:
    deepest = (await store.get_chain(path))[-1]
    return deepest.is_directory and deepest.path != path


async def _create_file(store: IMetadataStore, record: InodeRecord, path: str, now: int, blob: BlobRef) -> None:
    inode = record.inode
    if blob.shards and await store.get_by_blob(blob.id):
        # A rewrite replaces the shards but keeps the ID of their coding, so the restored file still has it.
        blob = replace(blob, id=new_blob_id(now, secrets.token_bytes))
    own, *parents = new_inode_ids(now, secrets.token_bytes, paths.depth(path) + 1)
    await store.apply(
        CreateFile(
            at=now,
            principal=Principal(inode.owner, is_admin=True),
            path=paths.canonical(path),
            inode_id=own,
            content_id=new_content_id(secrets.token_bytes),
            blob=blob,
            content_type=None,
            parent_ids=tuple(parents),
            content=record.content,
            mode=inode.mode,
            mtime=inode.mtime,
            is_adopted=store.may_rewind,
        )
    )
