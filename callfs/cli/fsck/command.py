"""``callfs fsck``: verifies that the disk and bucket belong to the store, then checks metadata against content."""

import secrets
import sys
import time
from collections import Counter
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import asdict, astuple, dataclass, field
from pathlib import Path
from typing import Any

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import BlobMissing, IBlobBackend
from callfs.backends.localfs.identity import Verdict, check_identity
from callfs.backends.localfs.labels import read_label
from callfs.backends.localfs.root import DataDirectory, RootUnusable
from callfs.cli.connect import connect, run_or_exit
from callfs.cli.fsck.adoption import adopt, adopt_at_first_start
from callfs.cli.fsck.rewinds import begin_offline_changes, notice_rewind
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import is_recording, json_report, record, record_error, record_item
from callfs.cli.keys import command_keys, has_key_file_option, key_file_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, os_error_text, size_text
from callfs.cli.store_job import status_for
from callfs.config.schema import Config
from callfs.daemon.metadata import tool_store
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import SharedBucket, build_command_disk, build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import BadRequest, CallFSError, PeerUnavailable, S3Unusable, StartupError
from callfs.jobs.bucket.location import configure_advice, copy_advice
from callfs.jobs.maintenance.fsck import ConsistencyCheck, Finding, FindingKind, Progress, Report
from callfs.jobs.maintenance.fsck_repair import Removed, Repair, TooManyOrphans
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import BLOBS
from callfs.offline.keys import confirm_directory, confirm_store
from callfs.offline.saved_metadata import refuse_during_upgrade
from callfs.offline.store_files import has_not_joined
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.threads import ResilientThreadPool
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.telemetry.metrics import Metrics
lazy from callfs.cli.fsck import rebuild, unclaimed

FAILURE_STATUS = 1
_THREADS = 4
_LOST = (FindingKind.MISSING_BLOB, FindingKind.WRONG_SIZE, FindingKind.WRONG_CHECKSUM)
_REMOVED = {
    Removed.FILE: "removed {path}",
    Removed.COPY: "kept {path}: dropped the lost copy; another copy exists",
    Removed.SHARD: "kept {path}: enough shards remain for the daemons to rebuild the lost one",
}

_POLL_SECONDS = 1.0


@dataclass(frozen=True)
class Options:
    """The options of the command."""

    deep: bool
    repair: bool
    remove_lost: bool
    adopt_root: bool
    force: bool
    backend: str | None

    def includes(self, backend: str) -> bool:
        """Return whether the given backend is to be checked."""
        return self.backend in (None, backend)

    @property
    def modifies(self) -> bool:
        """Whether the run writes anything, which requires the daemon to be stopped."""
        return self.repair or self.remove_lost or self.adopt_root


@dataclass(frozen=True)
class Disk:
    """The local disk to check."""

    root: DataDirectory
    blobs: IBlobBackend


@dataclass(frozen=True)
class Storage:
    """The disk and the bucket to check, and the keys with which they are read."""

    disk: Disk | None
    bucket: SharedBucket | None
    keys: Keyring = field(default_factory=Keyring)

    def backends(self) -> dict[str, IBlobBackend]:
        """Return the backends by name."""
        found: dict[str, IBlobBackend] = {}
        if self.disk is not None:
            found[LOCAL_BACKEND] = self.disk.blobs
        if self.bucket is not None:
            found[S3_BACKEND] = self.bucket.blobs
        return found


def select_storage(reactor: Any, pool: ThreadPool, config: Config, options: Options, keys: Keyring) -> Storage:
    """
    Return the disk and the bucket that the options select.

    :raises RootUnusable: the node has no local disk, and either an option requires one or there is no bucket to
        check.
    :raises S3Unusable: the bucket was selected, but none is configured.
    """
    root_path = config.backend.localfs_root_path
    disk = bucket = None
    if options.includes(LOCAL_BACKEND) and root_path is not None:
        blobs = build_command_disk(root_path, reactor, pool, wall_clock, keys)
        disk = Disk(DataDirectory(root_path, secrets.token_bytes), blobs)
    if options.includes(S3_BACKEND):
        bucket = build_shared_bucket(config, reactor, pool, Metrics(), wall_clock, keys=keys)
    if options.backend == S3_BACKEND and bucket is None:
        raise S3Unusable("backend.s3_bucket_name is empty, so this node has no bucket to check")
    if disk is None and (bucket is None or options.repair or options.adopt_root):
        if root_path is not None:
            raise RootUnusable(
                "--repair and --adopt-root apply to the local disk and cannot be combined with --backend s3"
            )
        raise RootUnusable(
            "backend.localfs_root_path is empty, so this node has no local disk to check; run the command on a "
            "node that has one"
        )
    return Storage(disk, bucket, keys)


async def check_disk(store: IMetadataStore, root: DataDirectory, config: Config, options: Options) -> None:
    """
    Verify that the data directory is the one registered in the store and that its disk is mounted.

    :raises RootUnusable: the directory is not the registered one, and adoption is impossible or was not requested.
    :raises callfs.cli.fsck.adoption.NodeAlive: adoption was requested while the node is running with another
        directory.
    """
    instance_id = config.instance_discovery.instance_id
    registered = {instance.id: instance.root_id for instance in await store.instances()}
    identity, has_blobs = root.identity(), root.has_blobs()
    decision = check_identity(
        store_was_empty=store.was_empty,
        store_id=store.store_id,
        instance_id=instance_id,
        registered=registered,
        identity=identity,
        root_has_blobs=has_blobs,
    )
    may_adopt = not has_blobs and (identity is None or identity.store_id == store.store_id)
    if options.adopt_root and may_adopt:
        if identity is None or identity.root_id != registered.get(instance_id):
            await adopt(store, root, identity, config, wall_clock())
    elif decision.verdict is Verdict.REFUSE:
        raise RootUnusable(decision.message)


async def check_bucket(store: IMetadataStore, bucket: SharedBucket) -> None:
    """
    Verify that the bucket belongs to this store.

    :raises S3Unusable: the bucket belongs to another store or cannot be read.
    :raises callfs.errors.PeerUnavailable: S3 does not respond.
    """
    try:
        await bucket.bucket.verify(store.store_id, store.was_empty)
        bucket.gate.open_gate()
    except PeerUnavailable as error:
        raise PeerUnavailable(f"{error.message} (use --backend localfs to check only the local disk)") from error


@dataclass
class Findings:
    """
    The findings of all phases of the check.

    :ivar blobs_checked: the number of blobs checked on the local disk.
    """

    findings: list[Finding] = field(default_factory=list)
    blobs_checked: int = 0

    def of(self, *kinds: FindingKind) -> list[Finding]:
        """Return the findings of the given kinds."""
        return [finding for finding in self.findings if finding.kind in kinds]


@click.command()
@config_option
@click.option(
    "--deep",
    is_flag=True,
    help="Read every blob and verify its SHA-256. This takes as long as reading all content.",
)
@click.option(
    "--repair",
    is_flag=True,
    help="Quarantine orphaned blobs (they are deleted after a week) and restore quarantined blobs that are "
    "referenced again.",
)
@click.option(
    "--remove-lost",
    is_flag=True,
    help="Remove files whose content is lost or damaged. This cannot be undone. A file that has another copy or "
    "enough other shards is kept.",
)
@click.option(
    "--adopt-root",
    is_flag=True,
    help="Adopt an empty data directory for this node after its disk was lost and replaced.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Repair even if so many blobs appear orphaned that the database may be wrong. Salvage the database of a "
    "Raft node even if other nodes may have it intact.",
)
@click.option(
    "--backend",
    type=click.Choice([LOCAL_BACKEND, S3_BACKEND]),
    help="Check only this backend. Defaults to all backends of the node.",
)
@click.option(
    "--salvage",
    is_flag=True,
    help="Replace a damaged database with a new one, built from its readable rows and the labels of the blobs. "
    "The original is kept. Entries whose permissions are lost become private, and all losses are listed.",
)
@click.option(
    "--backup",
    "backups",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="With --salvage: fill the gaps from this backup, or from the newest one in DIR.",
)
@click.option(
    "--adopt-unclaimed",
    is_flag=True,
    help="After a restore or a lossy failover, turn the blobs that are newer than the metadata into private files.",
)
@click.option(
    "--discard-unclaimed",
    is_flag=True,
    help="Let such blobs be deleted as orphans instead, on all nodes and in the bucket.",
)
@click.option(
    "--rebuild-metadata",
    is_flag=True,
    help="Rebuild an empty metadata store from the labels stored with the blobs. Use this if there "
    "is no backup. Each file gets the path that it had when it was written. Inline files cannot be recovered.",
)
@click.option(
    "--node",
    "nodes",
    metavar="URL",
    multiple=True,
    help="With --rebuild-metadata, --salvage or --adopt-unclaimed: also use the disk of the node at URL, which "
    "runs --serve-disk. Repeat it for each other node.",
)
@click.option(
    "--serve-disk",
    is_flag=True,
    help="Serve this stopped node's disk to 'fsck --node' on another node, and exit when that has finished.",
)
@click.option(
    "--recount",
    is_flag=True,
    help="Instead of a check, count the usage of all directories and users again. The daemon must be running.",
)
@key_file_option
@json_report("findings")
def fsck(
    deep: bool,
    repair: bool,
    remove_lost: bool,
    adopt_root: bool,
    force: bool,
    backend: str | None,
    rebuild_metadata: bool,
    nodes: tuple[str, ...],
    serve_disk: bool,
    recount: bool,
    salvage: bool,
    backups: Path | None,
    adopt_unclaimed: bool,
    discard_unclaimed: bool,
) -> None:
    """
    Check that metadata and content are consistent.

    Reports, by path, files whose blob is missing, has the wrong size or (with --deep) has the wrong checksum. Also
    reports orphaned blobs and inconsistencies in the database itself.

    The check can run while the daemon is running, unless an option modifies data. It ignores uploads in progress,
    blobs queued for deletion, and blobs less than an hour old. Other nodes' disks are not checked, so their copies
    count as intact unless they are marked as damaged. The check only reads a bucket; the daemons find and delete
    its orphaned blobs automatically.

    If the encryption settings are lost, --salvage, --rebuild-metadata and --adopt-unclaimed enable the newest key
    that was used, also for the disks.

    --adopt-unclaimed downloads the bucket's unclaimed objects and uploads them again. A client's upload that began
    before the failover may then fail.

    Exit status: 0 if no problems were found or all were repaired, 1 on failure or if problems remain, 2 on a usage
    or configuration error.
    """
    options = Options(deep, repair, remove_lost, adopt_root, force and not salvage, backend)
    modes = rebuild_metadata + serve_disk + salvage + adopt_unclaimed + discard_unclaimed
    if nodes and not (rebuild_metadata or salvage or adopt_unclaimed):
        raise click.UsageError("--node requires --rebuild-metadata, --salvage or --adopt-unclaimed")
    if backups is not None and not salvage:
        raise click.UsageError("--backup requires --salvage")
    if modes + any(astuple(options)) > 1:
        raise click.UsageError(
            "--salvage, --rebuild-metadata, --serve-disk, --adopt-unclaimed and --discard-unclaimed cannot be "
            "combined with each other or a check"
        )
    if serve_disk and is_recording():
        raise click.UsageError("--serve-disk has no result, and cannot be combined with --json")
    if recount and (modes or any(astuple(options)) or has_key_file_option()):
        raise click.UsageError("--recount cannot be combined with other options")
    config: Config = load_configuration(config_path()).config
    if recount:
        recount_usage(config)
        return
    keys = command_keys(config)
    if modes:
        if salvage:
            rebuild.salvage(config, keys, nodes, backups, force)
        elif rebuild_metadata:
            rebuild.rebuild(config, keys, nodes)
        elif adopt_unclaimed:
            unclaimed.adopt_blobs(config, keys, nodes)
        elif discard_unclaimed:
            unclaimed.discard_blobs(config, keys)
        else:
            rebuild.serve(config, keys)
        return
    exit_on_signals("fsck")
    with preserve_ownership(config.data_paths() if options.modifies else ()):
        react(lambda reactor: Deferred.fromCoroutine(_run_and_exit(_run(reactor, config, options, keys))))


async def _run_and_exit(run: Coroutine[Deferred[Any], Any, bool]) -> None:
    """Run the check and exit with the status that reflects its outcome."""
    try:
        clean = await run
    except (StartupError, TooManyOrphans, CallFSError) as error:
        click.echo(f"callfs fsck: {error}", err=True)
        record_error(str(error))
        sys.exit(status_for(error))
    except OSError as error:
        click.echo(f"callfs fsck: {os_error_text(error)}", err=True)
        record_error(os_error_text(error))
        clean = False
    sys.exit(0 if clean else FAILURE_STATUS)


async def _run(reactor: Any, config: Config, options: Options, keys: Keyring) -> bool:
    pool = ResilientThreadPool(_THREADS, "callfs-fsck")
    storage = select_storage(reactor, pool, config, options, keys)
    confirm_directory(keys, config.backend.localfs_root_path)
    store = tool_store(config, reactor, pool, read_only=not options.modifies)
    try:
        pool.start()
        for path in config.data_paths() if options.modifies else ():
            require_disk(path)
        if options.modifies:
            refuse_during_upgrade(config)
        if options.modifies and storage.disk is not None:
            storage.disk.root.lock()
        if options.adopt_root and storage.disk is not None and has_not_joined(config):
            if options.deep or options.repair or options.remove_lost:
                raise RootUnusable("nothing can be checked before this node has joined; pass only --adopt-root")
            adopt_at_first_start(storage.disk.root)
            return True
        identity = None if storage.disk is None else storage.disk.root.identity()
        await store.open(expected_id=None if identity is None else identity.store_id)
        # The check reports a database that is too damaged for this. It stops at any key that is not confirmed.
        with suppress(CallFSError):
            await confirm_store(keys, store)
        if storage.disk is not None:
            await check_disk(store, storage.disk.root, config, options)
        if storage.bucket is not None:
            await check_bucket(store, storage.bucket)
        bucket = None if storage.bucket is None else storage.bucket.bucket
        is_rewound = await notice_rewind(store, config.backend.localfs_root_path, bucket, options.modifies)
        return await check_all(store, storage, config, options) and not is_rewound
    finally:
        if storage.bucket is not None:
            await storage.bucket.blobs.close()
        await store.close()
        if storage.disk is not None:
            storage.disk.root.unlock()
        pool.stop()


async def check_all(store: IMetadataStore, storage: Storage, config: Config, options: Options) -> bool:
    """
    Run all checks that the options select and print the findings.

    :param store: the metadata store, already open.
    :return: whether no problems remain.
    """

    def check(backends: dict[str, IBlobBackend]) -> ConsistencyCheck:
        return ConsistencyCheck(
            metadata=store,
            backends=backends,
            instance_id=config.instance_discovery.instance_id,
            now=wall_clock,
            deep=options.deep,
            keys=storage.keys,
        )

    results, backends = Findings(), storage.backends()
    # With one connection, the check of the files would time out behind that of the store.
    store_report = check(backends).check_store() if config.metadata_store.pool_size > 1 else None
    in_store, files = Findings(), check(backends)
    try:
        await _consume("Files", files.check_files(), results)
    finally:
        # If the check of the files has failed, a damaged database may be the reason.
        await _consume("Database", store_report or check(backends).check_store(), in_store)
        if in_store.findings and config.metadata_path is not None:
            click.echo("The database is damaged. Stop the daemon and run 'callfs fsck --salvage'.", err=True)
    results.findings[:0] = in_store.findings
    if files.unchecked_objects and options.includes(S3_BACKEND):
        results.findings.append(await _unconfigured_bucket(store, config, files.unchecked_objects))
    for name, backend in backends.items():
        checked = await _consume(f"Blobs ({name})", check({name: backend}).check_orphans(), results)
        results.blobs_checked += checked if name == LOCAL_BACKEND else 0
    if options.adopt_root and not options.remove_lost:
        _summarize_replaceable(results)
    await _print_findings(results.findings, storage)
    lost = [finding for finding in results.of(*_LOST) if not finding.is_replaceable]
    if lost and not options.remove_lost:
        if any(each.backend == S3_BACKEND for each in lost) and (advice := await copy_advice(store)):
            click.echo(f"The bucket's location has changed. First {advice}.", err=True)
        click.echo(
            "To recover the content from a backup, run 'callfs repair --deep' while the daemon runs.", err=True
        )
    remaining = len(results.findings) - await _repair(store, storage, check(backends), results, options)
    remaining -= len(results.of(FindingKind.UNCLAIMED_BLOB))  # they are safe, and may be mere orphans
    found = len(results.findings)
    record(unresolved=remaining)
    click.echo(f"{count_text(found, 'finding')}, {remaining} unresolved." if found else "Clean: no problems found.")
    return remaining == 0


async def _unconfigured_bucket(store: IMetadataStore, config: Config, count: int) -> Finding:
    detail = (
        f"{count_text(count, 'blob')} in S3 cannot be checked, because no bucket is configured. Check only the "
        f"disk with --backend localfs, or {await configure_advice(store, config.instance_discovery.instance_id)}"
    )
    return Finding(kind=FindingKind.UNREADABLE_BLOB, detail=detail, backend=S3_BACKEND)


async def list_unclaimed(store: IMetadataStore, storage: Storage, config: Config) -> None:
    """Print the unclaimed blobs."""
    instance_id, results = config.instance_discovery.instance_id, Findings()
    check = ConsistencyCheck(metadata=store, backends=storage.backends(), instance_id=instance_id, now=wall_clock)
    await _consume("Blobs", check.check_orphans(), results)
    await _print_findings(results.of(FindingKind.UNCLAIMED_BLOB), storage)


def _summarize_replaceable(results: Findings) -> None:
    """Drop the findings that are expected on a new disk: missing blobs that other nodes can provide."""
    others = [
        each for each in results.findings if not (each.is_replaceable and each.kind is FindingKind.MISSING_BLOB)
    ]
    if count := len(results.findings) - len(others):
        click.echo(
            f"The old disk had {count_text(count, 'blob')} that can be rebuilt from other copies or shards. The "
            "daemons do so once this node is running; 'callfs redundancy status' shows the progress."
        )
    results.findings = others


async def _repair(
    store: IMetadataStore, storage: Storage, check: ConsistencyCheck, results: Findings, options: Options
) -> int:
    """Apply the requested repairs and return the number of findings resolved. The bucket is never modified."""
    resolved = 0
    local = {} if storage.disk is None else {LOCAL_BACKEND: storage.disk.blobs}
    repair = Repair(metadata=store, backends=local, now=wall_clock, metrics=Metrics())
    if options.repair:
        resolved += await _restore_quarantined(repair, results)
        resolved += await _quarantine_orphans(repair, results, options.force)
        if any(f.backend == S3_BACKEND for f in results.of(FindingKind.UNNAMED_BLOB, FindingKind.SET_ASIDE_BLOB)):
            click.echo("Orphaned and quarantined blobs in S3 were skipped; the daemons handle them automatically.")
    if options.remove_lost and results.of(*_LOST):
        await begin_offline_changes(store)
        resolved += await _remove_lost(repair, check, results)
    return resolved


async def _consume(label: str, report: Report, results: Findings) -> int:
    """Collect the findings of one phase while showing a progress bar. Return the number of items checked."""
    checked = 0
    hidden = not sys.stderr.isatty()
    with click.progressbar(length=1, label=label, file=sys.stderr, show_pos=True, hidden=hidden) as bar:
        async for step in report:
            if isinstance(step, Finding):
                results.findings.append(step)
            elif isinstance(step, Progress):
                if step.total:
                    bar.length = step.total
                bar.update(step.checked - checked)
                checked = step.checked
    return checked


async def _restore_quarantined(repair: Repair, results: Findings) -> int:
    restored = set(await repair.restore_referenced())
    if restored:
        click.echo(f"Restored {count_text(len(restored), 'referenced blob')} from quarantine.")
    return sum(finding.blob_id in restored for finding in results.of(FindingKind.SET_ASIDE_BLOB))


async def _quarantine_orphans(repair: Repair, results: Findings, force: bool) -> int:
    orphans = [finding for finding in results.of(FindingKind.UNNAMED_BLOB) if finding.backend == LOCAL_BACKEND]
    quarantined = await repair.quarantine(orphans, results.blobs_checked, force)
    if quarantined:
        click.echo(f"Quarantined {count_text(len(quarantined), 'blob')}, to be deleted in seven days.")
    return len(quarantined)


async def _remove_lost(repair: Repair, check: ConsistencyCheck, results: Findings) -> int:
    """Remove the files whose content is still lost. Return the number of findings resolved."""
    resolved = 0
    unresolved = Counter[str | None]()  # by path; removing the file resolves these as well
    for finding in results.of(*_LOST):
        # Check again. The scan may have taken hours, and a server that restarted during it may have given wrong
        # results.
        current = await check.recheck(finding)
        if current is not None and current.kind not in _LOST:
            click.echo(f"kept {finding.path}: {current.detail}")
            continue
        if current is None:
            click.echo(f"kept {finding.path}: the problem no longer exists")
        else:
            try:
                removed = await repair.remove_file(current)
            except BadRequest as error:
                click.echo(f"kept: {error.message}")
                continue
            if removed is Removed.FILE:
                resolved += unresolved.pop(current.path, 0)
            elif removed is not None and not current.is_replaceable:
                click.echo(f"kept {finding.path}: dropped the missing blob, but the remaining content is damaged")
                unresolved[current.path] += 1
                continue
            if removed is not None:
                click.echo(_REMOVED[removed].format(path=finding.path))
        resolved += 1
    return resolved


async def _labeled_path(blob_id: str, backend: str | None, storage: Storage) -> str | None:
    """Return the path in a blob's label, or ``None`` if it has no readable label."""
    with suppress(OSError, BlobMissing, CallFSError):
        if backend == S3_BACKEND and storage.bucket is not None:
            in_bucket = await storage.bucket.bucket.read_label(blob_id)
            return None if in_bucket is None else in_bucket.path
        if storage.disk is not None:
            on_disk = read_label(BlobTree(storage.disk.root.path / BLOBS).location(blob_id), storage.keys)
            return None if on_disk is None else on_disk.path
    return None


async def _print_findings(findings: list[Finding], storage: Storage) -> None:
    for finding in findings:
        path = finding.path
        if finding.kind is FindingKind.UNCLAIMED_BLOB and finding.blob_id:
            path = await _labeled_path(finding.blob_id, finding.backend, storage)
        record_item("findings", **asdict(finding) | {"kind": finding.kind.value, "path": path})
        where = "" if path is None else f"{path}: "
        click.echo(f"{finding.kind.value}: {where}{finding.detail}")
    if any(finding.kind is FindingKind.UNCLAIMED_BLOB for finding in findings):
        click.echo(
            "Unclaimed blobs may be files that are newer than the recovered metadata, and are kept. Run 'callfs "
            "fsck --adopt-unclaimed' to get them back, or --discard-unclaimed to give them up.",
            err=True,
        )


def recount_usage(config: Config) -> None:
    """Start a recount and wait until it has finished. It continues if the command is interrupted."""

    def run() -> None:
        daemon = connect(config)
        daemon.post("/v1/internal/recount", {})
        click.echo("Recounting. Quotas are inactive until this has finished.", err=True)
        while (usage := daemon.get("/v1/usage/"))["accuracy"] != "current":
            time.sleep(_POLL_SECONDS)
        record(files=usage["files"], bytes=usage["bytes"])
        click.echo(f"Counted {count_text(usage['files'], 'file')}, {size_text(usage['bytes'])}.")

    run_or_exit("fsck", run)
