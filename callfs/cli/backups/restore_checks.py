"""Checks whether a restored node can start and serve its files."""

from collections.abc import Callable
from contextlib import suppress

from callfs.cli.fsck.command import Storage
from callfs.cli.keys import has_key_file_option
from callfs.cli.store_job import TERMINAL
from callfs.config.schema import Config
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, KeysUnusable
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding, FindingKind
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.generation import (
    BLOBS,
    NoBackup,
    read_identity,
)
from callfs.offline.keys import warn_of_plaintext
from callfs.offline.restore.base import Restore
from callfs.runtime.file_owner import intended_owner, unreadable_files
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import count_text
from callfs.storage.placement.rules import S3_BACKEND


def access_problems(config: Config) -> list[str]:
    """Check that the owner of the data directory can read the content that root has verified."""
    root = config.backend.localfs_root_path
    if root is None or not exists(root / BLOBS):
        return []
    owner = intended_owner(root)
    if owner is None or owner[0] == 0 or not (paths := unreadable_files(root / BLOBS, owner)):
        return []
    return [
        f"the owner of {root} cannot read {count_text(len(paths), 'file')} in it, such as {paths[0]}; run "
        f"'chown -R --reference={root} {root}' and 'chmod -R u+rX {root}'"
    ]


async def bucket_problems(
    store: IMetadataStore, storage: Storage, config: Config, is_in_backup: bool, now: Callable[[], int]
) -> list[str]:
    """Check that the bucket has the content that was not restored, and list the files that it lacks."""
    assert storage.bucket is not None
    storage.bucket.gate.open_gate()  # the bucket is only read, and one of another store lacks all objects
    check = ConsistencyCheck(
        metadata=store,
        backends=storage.backends(),
        instance_id=config.instance_discovery.instance_id,
        now=now,
        keys=storage.keys,
    )
    paths = set()
    try:
        async for step in check.check_files():
            if not isinstance(step, Finding) or step.backend != S3_BACKEND or step.is_replaceable:
                continue
            if step.kind is not FindingKind.SET_ASIDE_BLOB:
                paths.add(step.path)
                TERMINAL.warn(f"{step.kind.value} in S3: {step.path}")
    except CallFSError as error:
        return [
            f"everything else is restored, but the content that is only in S3 was not checked ({error}). Run "
            "'callfs fsck' once the bucket is reachable. If it is lost, configure a new one, and run 'callfs "
            "restore --bucket-lost' with a backup that includes the bucket"
        ]
    finally:
        await storage.bucket.blobs.close()
    return [_bucket_problem(len(paths), is_in_backup, config.server.trial)] if paths else []


def _bucket_problem(lost: int, is_in_backup: bool, is_trial: bool) -> str:
    if not is_in_backup:
        advice = "This backup does not have it; use a newer backup, or one that includes the bucket"
    elif is_trial:
        advice = "A trial does not write to the bucket; to take it from the backup, start over with --bucket-lost"
    else:
        advice = "To take it from the backup, run the command again"
    return (
        f"the bucket lacks the content of {count_text(lost, 'file')}, as listed above. It may have been deleted or "
        f"rewritten since the backup. {advice}"
    )


def report_encryption(config: Config, operation: Restore, keys: Keyring) -> None:
    """Report what the restored node needs before it can start, and whether it encrypts."""
    key_file, root = config.encryption.key_file, config.backend.localfs_root_path
    needed = {number: key.fingerprint for number, key in keys.confirmed.items()}
    with suppress(NoBackup):
        needed |= {} if root is None else read_identity(root).fingerprints
    if operation.has_imported and 0 < (active := operation.encryption.active) < (
        newest := max(keys.loaded, default=0)
    ):
        TERMINAL.warn(
            f"Warning: the restored store encrypts new content with key {active}, but the key file has the newer "
            f"key {newest}. To use that one, start the node and run 'callfs encryption enable'."
        )
    expects_encryption = needed or key_file is not None or has_key_file_option()
    if operation.has_imported and not operation.encryption.active and expects_encryption:
        TERMINAL.warn(
            "Warning: encryption was not enabled when this backup was made, so the restored store is not "
            "encrypted. Start the node, and run 'callfs encryption enable' and 'callfs encryption rewrite'."
        )
    warn_of_plaintext(operation.encryption, root, TERMINAL)
    try:
        load_keyring(key_file).check(needed, "this node")
    except KeysUnusable as error:
        advice = "" if needed else " The restored store needs no key, so you can also remove encryption.key_file."
        TERMINAL.warn(f"Warning: the daemon cannot start yet: {error}.{advice}")
