"""Turns the unclaimed blobs into files; see :mod:`callfs.jobs.maintenance.fsck_hold`."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from callfs import paths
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
from callfs.metadata.commands import CreateDirectory, CreateFile, SetEncryption
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.layout import location_of
from callfs.model import ROOT_INODE_ID, ROOT_USER, BlobRef, Principal
from callfs.offline.generation import name_for
from callfs.offline.keys import read_encryption
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.salvage.reassembly import reassemble
from callfs.offline.salvage.recovered_tree import RECOVERED, RecoveredTree
from callfs.offline.salvage.survey import MAX_READ_BYTES, BlobSource
from callfs.runtime.quantities import count_text


async def adopt_unclaimed(
    store: IMetadataStore,
    environment: Environment,
    sources: Mapping[str, BlobSource],
    call: Callable[..., Any],
    wait_for_writers: Callable[[], Awaitable[None]],
) -> tuple[int, int]:
    """
    Create a file for each unclaimed blob or set of shards. Return the numbers of files and of problems.

    A file is private to its writer. It gets the path in its label if that is free, and replaces nothing.
    Content that the file at that path already has, as after a rewrite, stays unclaimed.

    :param sources: the disks and the bucket, by location.
    :param call: runs a function on the reactor thread, and waits for its result.
    :param wait_for_writers: returns once running nodes have published the blobs that were committed before.
    """
    await _record_keys(store, environment, sources.values())
    is_held, tree, now = await held_blobs(store), RecoveredTree(sources), environment.now()
    await environment.in_thread(
        tree.survey, lambda each: is_held(each) and not call(store.named_blobs, [each]), False
    )
    if await environment.in_thread(tree.arrange):
        await wait_for_writers()
    adopted, problems = 0, [*tree.warnings, *tree.problems]
    duplicates = 0
    fallback = f"{RECOVERED}-{name_for(now)}"
    for record in tree.records(now):
        if not isinstance(record, InodeRecord) or (inode := record.inode).id == ROOT_INODE_ID:
            continue
        if inode.blob is not None and await store.named_blobs([each.id for each in inode.blob.stored_blobs()]):
            continue  # a running node has published it since the survey
        try:
            if inode.is_directory:
                with suppress(FileAlreadyExists, ParentNotADirectory):
                    await _create_directory(store, inode.path, inode.owner, now)
                continue
            try:
                await _create_file(store, record, path := inode.path, now)
            except (FileAlreadyExists, ParentNotADirectory):
                existing = await store.get(inode.path)
                if existing and await environment.in_thread(_is_duplicate, inode.blob, existing.blob, sources):
                    duplicates += 1
                    continue
                await _create_directory(store, fallback, ROOT_USER, now)
                await _create_file(store, record, path := fallback + inode.path, now)
        except (Conflict, BadRequest, InvalidPath, PermissionDenied) as error:
            problems.append(f"not adopted ({error}): {inode.path}")
        else:
            adopted += 1
            environment.report.say(f"adopted: {path}")
    if duplicates:
        environment.report.say(
            f"Skipped {count_text(duplicates, 'duplicate')} of intact files at the same paths. Their blobs stay "
            "unclaimed and take space until you run 'callfs fsck --discard-unclaimed'."
        )
    for problem in problems:
        environment.report.warn(problem)
    return adopted, len(problems)


def _is_duplicate(found: BlobRef, existing: BlobRef | None, disks: Mapping[str, BlobSource]) -> bool:
    """Return whether a file has the same content, and the disks prove that it is intact. This call blocks."""
    if existing is None or existing.sha256 != found.sha256:
        return False
    if existing.shards:
        return reassemble(existing, disks) is not None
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
    keys = (recorded := (await read_encryption(store)).fingerprints).copy()
    for disk in disks:
        keys |= await environment.in_thread(disk.fingerprints)
    if added := keys.keys() - recorded.keys():
        for number in sorted({*added, max(keys)}):
            await store.apply(SetEncryption(at=environment.now(), key_number=number, fingerprint=keys[number]))
        environment.report.warn(enabled_key_text(max(keys)))


async def _create_directory(store: IMetadataStore, path: str, owner: str, now: int) -> None:
    if await store.get(path) is None:
        own, *parents = new_inode_ids(now, secrets.token_bytes, paths.depth(path) + 1)
        principal = Principal(owner, is_admin=True)
        await store.apply(
            CreateDirectory(
                at=now, principal=principal, path=path, inode_id=own, parent_ids=tuple(parents), mode=0o700
            )
        )


async def _create_file(store: IMetadataStore, record: InodeRecord, path: str, now: int) -> None:
    inode, blob = record.inode, record.inode.blob
    assert blob is not None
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
        )
    )
