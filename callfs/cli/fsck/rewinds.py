"""
Handles a rewind since which no daemon has run.

The blobs of the lost files would count as orphans otherwise, and new changes would hide the rewind from cursors.
"""

import secrets
from contextlib import suppress
from pathlib import Path

import click

from callfs.backends.localfs.root import DataDirectory
from callfs.backends.s3.backend import S3Backend
from callfs.daemon.process import wall_clock
from callfs.errors import CallFSError, Conflict
from callfs.fs.changes.epochs import begin_epoch
from callfs.jobs.bucket.claim import check_second_database
from callfs.jobs.rewinds.alarm import record_rewind, restore_keys
from callfs.jobs.rewinds.witness import WitnessFile, WitnessPlace, load_witness, proves_rewind
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.server_store import ServerStore
from callfs.offline.salvage.unclaimed import enabled_key_text
from callfs.runtime.threads import SynchronousRunner


async def begin_offline_changes(store: IMetadataStore) -> None:
    """Begin an epoch, as a node's start does. A command calls this before it changes files in an existing store."""
    await begin_epoch(store, wall_clock(), secrets.token_bytes)


async def notice_rewind(
    store: IMetadataStore, root: Path | None, bucket: S3Backend | None, may_record: bool
) -> bool:
    """
    Report a rewind that the store has not recorded, record it if allowed, and return whether there was one.

    :raises callfs.errors.Conflict: a second database uses the bucket, so that neither its witness nor its
        unreferenced objects prove anything.
    """
    found = []
    if bucket is not None:
        with suppress(CallFSError):  # the check reports a database that is too damaged for this
            found = await check_second_database(store)
    if found:
        raise Conflict(f"{found[0].text}; {found[0].next_step}")
    if not isinstance(store, ServerStore):
        return False
    places: list[WitnessPlace] = []
    if root is not None:
        places.append(WitnessFile(root, SynchronousRunner(), DataDirectory(root, secrets.token_bytes).fingerprints))
    if bucket is not None:
        places.append(bucket)
    is_rewound = False
    for place in places:
        witness = await load_witness(place)
        if witness is not None and await proves_rewind(store, store.receipts, witness):
            is_rewound = True
            if may_record:
                if number := await restore_keys(store, wall_clock(), await place.fingerprints()):
                    click.echo(enabled_key_text(number), err=True)
                await record_rewind(store, wall_clock(), witness)
    if is_rewound:
        click.echo(
            "The database has gone back in time. Revoked keys, links and grants may work again, and unreferenced "
            "blobs may be lost files, which 'callfs fsck --adopt-unclaimed' gets back.",
            err=True,
        )
    return is_rewound
