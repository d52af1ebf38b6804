"""``callfs doctor``: diagnoses problems with a node and its environment, and suggests fixes."""

from __future__ import annotations

import os
import resource
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any

import click
from cryptography import x509
from twisted.internet.defer import succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogPublisher
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.sidecar_files import read_sidecar
from callfs.cli.connect import TIMEOUT_SECONDS, connect
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, size_text
from callfs.cli.redundancy.report import all_findings, fetch_status, poll
from callfs.cli.running_daemon import running_pid
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.daemon.foreign_files import bucket_notice, data_directory_notice
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_shared_bucket
from callfs.errors import CallFSError, StartupError
from callfs.fs.maintenance.sidecar_census import ReadSidecar, count_without_sidecar
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.metadata.features import Feature
from callfs.metadata.go_server import GoServerDatabase
from callfs.metadata.history.policy import rule_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import FIRM_ID, HISTORY_ID, Instance, LocalPlacement, Placement, S3Placement
from callfs.paths import ROOT
from callfs.runtime.copy_on_write import has_copy_on_write
from callfs.runtime.disk_space import DiskState, describe_free_space, disk_state
from callfs.telemetry.metrics import Metrics

_MIN_OPEN_FILES = 4096
_MAX_SKEW_SECONDS = 5.0
_PROBE_TIMEOUT_SECONDS = 5.0
_EXPIRY_WARNING_DAYS = 30
_CENSUS_SECONDS = 5
_SETTLE_SECONDS = 3
"""How long to wait for an incomplete assessment, which is normal just after a start."""
_FULL_BYTES = 1 << 20
_HEARTBEAT_TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class Finding:
    """
    The result of one check.

    :param subject: the thing that was checked.
    :param problem: the problem and its remedy, or an empty string if the check passed.
    """

    subject: str
    problem: str = ""


@click.command()
@config_option
def doctor() -> None:
    """
    Check the configuration and everything that it refers to, and suggest fixes.

    Checks directories, free space and quotas, certificates, the open file limit, the metadata store, S3, the local
    daemon, the other nodes and their clocks, and the redundancy of all files. Also shows the size of the history,
    and files in the data directory or the bucket that CallFS does not serve.

    The command changes nothing and can run while the daemon is running. Run it as the daemon's user, so that it
    checks that user's permissions and quotas.

    Exit status: 0 if all checks pass, 1 if problems were found, 2 on a usage or configuration error.
    """
    loaded = load_configuration(config_path(), warn=False)
    config: Config = loaded.config
    problems = 0

    def show(findings: Iterable[Finding]) -> None:
        nonlocal problems
        for each in findings:
            mark = "FINDING" if each.problem else "ok     "
            click.echo(f"{mark} {each.subject}" + (f": {each.problem}" if each.problem else ""))
            problems += bool(each.problem)

    show(_to_findings("configuration", loaded.warnings))
    show(
        [
            *check_directories(config),
            *check_copy_on_write(config),
            *check_certificates(config),
            check_open_files(config),
        ]
    )

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        nodes: list[Instance] = []
        checksums: list[Finding] = []
        history: list[Finding] = []
        is_go_server = False
        with _capture_warnings() as warnings:
            try:
                await store.open()
                await store.check()
                nodes += await store.instances()
                checksums += await check_local_checksums(config, store)
                history += await describe_history(store, reactor)
            except (CallFSError, StartupError) as error:
                warnings.append(str(error))
                is_go_server = isinstance(error, GoServerDatabase)
        # The files of the Go server must stay where they are.
        notices = [] if is_go_server else [data_directory_notice(loaded)]
        show(_to_findings(f"metadata store ({config.metadata_store.type})", warnings))
        with _capture_warnings() as warnings:
            if bucket := build_shared_bucket(config, reactor, pool, Metrics(), wall_clock):
                try:
                    await bucket.bucket.check()
                    notices += [] if is_go_server else [await bucket_notice(loaded, bucket)]
                    if nodes:
                        checksums += await check_checksums(config, store, S3Placement(), bucket.bucket.read_sidecar)
                except (CallFSError, StartupError) as error:
                    warnings.append(str(error))
                await bucket.blobs.close()
                show(_to_findings("S3", warnings))
        show(Finding("foreign files", notice) for notice in notices if notice)
        show(checksums + history)
        node_findings = list(check_nodes(config, nodes))
        show(node_findings)
        show(check_redundancy(config, is_explained=any(each.problem for each in node_findings)))
        if problems:
            raise CommandFailed(f"{problems} finding{'s' if problems > 1 else ''}")

    run_with_store("doctor", job, read_only=True)


def check_directories(config: Config) -> Iterator[Finding]:
    """Check the permissions and free space of the data directories on this machine."""
    for directory in dict.fromkeys(path if path.is_dir() else path.parent for path in config.data_paths()):
        subject = f"directory {directory}"
        if not directory.is_dir():
            yield Finding(
                subject,
                "it does not exist; check that its disk is mounted. A new node creates the last path component "
                "itself",
            )
        elif not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
            yield Finding(subject, "the current user cannot write to it; it must be owned by the daemon's user")
        elif (state := disk_state(directory)) is DiskState.FULL:
            yield Finding(subject, f"a test write failed with {describe_free_space(directory)}; free up space")
        elif state is not DiskState.WRITABLE:
            yield Finding(subject, f"a test write failed because the disk is {state.value}; check the kernel log")
        else:
            free = shutil.disk_usage(directory).free
            needed = config.server.min_free_bytes
            problem = f"{size_text(free)} free, and uploads are rejected below {size_text(needed)}; free up space"
            yield Finding(subject, problem if free < needed * 2 else "")


def check_copy_on_write(config: Config) -> Iterator[Finding]:
    """Check that no database directory has copy-on-write, which makes a full btrfs disk crash the daemon."""
    if (path := config.metadata_path) is None:
        return
    top = path if config.raft_metadata else path.resolve().parent
    databases = top.glob("**/*.sqlite3") if config.raft_metadata else ()
    for directory in sorted(filter(has_copy_on_write, {top, *(each.parent for each in databases)})):
        yield Finding(
            f"database directory {directory}",
            "it has copy-on-write enabled on btrfs, so a full disk or quota crashes the daemon; stop the daemon, "
            f"run chattr +C {directory}, and start it again",
        )


def check_certificates(config: Config) -> Iterator[Finding]:
    """Check the expiry dates of the configured certificates."""
    for key in ("server.cert_file", "raft.tls_cert_file", "raft.tls_ca_file", "backend.internal_proxy_ca_file"):
        section, _, name = key.partition(".")
        path: Path | None = getattr(getattr(config, section), name)
        if path is None:
            continue
        try:
            expires_at = min(
                each.not_valid_after_utc for each in x509.load_pem_x509_certificates(path.read_bytes())
            )
        except (OSError, ValueError) as error:
            yield Finding(key, f"cannot read {path}: {error}")
            continue
        remaining = expires_at - datetime.now(UTC)
        problem = f"it expires on {expires_at.date()}; install a new certificate, then run systemctl reload callfs"
        yield Finding(key, problem if remaining.days < _EXPIRY_WARNING_DAYS else "")


def check_open_files(config: Config) -> Finding:
    """Check the daemon's open file limit, or this process's limit if the daemon is not running."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    pid = running_pid(config)
    if pid is not None:
        try:
            limit = resource.prlimit(pid, resource.RLIMIT_NOFILE)[1]
        except OSError:
            return Finding("open files")
    problem = f"the daemon's limit is {limit}, including connections; set LimitNOFILE=65536 in its systemd unit"
    return Finding("open files", problem if 0 <= limit < _MIN_OPEN_FILES else "")


async def check_local_checksums(config: Config, store: IMetadataStore) -> list[Finding]:
    """Count the blobs on this node's disk that have no checksums."""
    if (root := config.backend.localfs_root_path) is None:
        return []
    layout, disk = BlobLayout(root, DirectoryFsync()), LocalPlacement(config.instance_discovery.instance_id)
    return await check_checksums(config, store, disk, lambda blob_id: succeed(read_sidecar(layout, blob_id)))


async def check_checksums(
    config: Config, store: IMetadataStore, placement: Placement, read: ReadSidecar
) -> list[Finding]:
    """Count the blobs in one location that have no checksums. They are a problem only with ``integrity.strict``."""
    if not config.integrity.verify_reads:
        return []
    deadline = time.monotonic() + _CENSUS_SECONDS
    census = await count_without_sidecar(store, placement, read, lambda: time.monotonic() < deadline)
    is_local = isinstance(placement, LocalPlacement)
    subject = f"blobs without checksums {'on this disk' if is_local else 'in S3'}: {census.count}"
    if not census.is_complete:
        subject += f" found in {_CENSUS_SECONDS} s, not all were examined"
    remedy = "wait for the scrubber to add them" if is_local else "download each file once in full to add them"
    problem = f"integrity.strict refuses ranges that cannot be verified; {remedy}"
    if census.count and config.integrity.strict:
        return [Finding(subject, problem)]
    return [Finding(subject)] if census.count or not census.is_complete else []


async def describe_history(store: IMetadataStore, clock: IReactorTime) -> list[Finding]:
    """Report the size of the history, and whether deleted files are kept. Neither is a problem."""
    if not store.supports(Feature.FORMAT_3):
        return []
    found, now = [], wall_clock()
    if await store.get_by_id(HISTORY_ID) is not None:
        reading = await UsageReader(may_write=False).read(store, clock, now, [HISTORY_ID, FIRM_ID])
        total, firm = reading.totals[HISTORY_ID] + reading.totals[FIRM_ID], reading.totals[FIRM_ID]
        size = f"{size_text(total.bytes)} in {count_text(total.files, 'file')}, {size_text(firm.bytes)} firm"
        found.append(Finding(f"history: {size if reading.accuracy is Accuracy.CURRENT else 'being counted'}"))
    if not rule_of(await store.get_chain(ROOT), now).keep:
        scope = ", except in directories with their own policy" if found else ""
        found.append(
            Finding(f"history: deleted files are not kept{scope}; to keep them, run callfs policy set / --keep 7d")
        )
    return found


def check_nodes(config: Config, nodes: list[Instance]) -> Iterator[Finding]:
    """Contact the local daemon and all other nodes, and compare their clocks with the local clock."""
    if running_pid(config) is None and config.backend.localfs_root_path is not None:
        yield Finding(
            "daemon", "not running on this machine; run systemctl start callfs and check journalctl -u callfs"
        )
    for node in nodes:
        subject = f"node {node.id} at {node.api_endpoint}"
        silent_seconds = wall_clock() // 1_000_000 - node.last_seen_at // 1_000_000
        if silent_seconds > _HEARTBEAT_TIMEOUT_SECONDS:
            yield Finding(
                subject,
                f"last seen {silent_seconds} s ago. Start it or, if it is permanently gone, run callfs node drain "
                f"{node.id}",
            )
            continue
        try:
            # Other nodes must be able to verify the certificate. A single node may trust its own.
            client = connect(config, node.api_endpoint, _PROBE_TIMEOUT_SECONDS, own_certificate=len(nodes) == 1)
            client.get("/v1/internal/nodes")
        except DaemonFailure as failure:
            yield Finding(subject, str(failure))
            continue
        skew_seconds = abs(parsedate_to_datetime(client.date).timestamp() - time.time()) if client.date else 0.0
        problem = f"its clock differs from the local clock by {skew_seconds:.0f} s; synchronize both with chrony"
        yield Finding(subject, problem if skew_seconds > _MAX_SKEW_SECONDS else "")


def check_redundancy(config: Config, is_explained: bool) -> list[Finding]:
    """
    Report the local daemon's assessment, full disks, and zones that Raft depends on.

    :param is_explained: whether another finding already explains why the daemon might not respond.
    """
    if running_pid(config) is None and config.backend.localfs_root_path is not None:
        return []
    try:
        client = connect(config, timeout_seconds=_PROBE_TIMEOUT_SECONDS if is_explained else TIMEOUT_SECONDS)
        status = fetch_status(client)
        if status["incomplete"]:
            status = poll(lambda: fetch_status(client), lambda each: not each["incomplete"], _SETTLE_SECONDS)
    except DaemonFailure as failure:
        return [Finding("redundancy", f"not assessed: {failure}")]
    found = _to_findings("redundancy", all_findings(status))
    found += [
        Finding(f"disk of {node['instance_id']}", "it is full and takes no new copies; free up space or add a node")
        for node in status["nodes"]
        if node["state"] != "down"
        and node["free_bytes"] is not None
        and node["free_bytes"] + node.get("reclaimable_bytes", 0) < _FULL_BYTES
    ]
    if zones := status["raft"] and status["raft"]["critical_zones"]:
        problem = (
            f"losing zone {' or '.join(zones)} loses the majority; spread the voters over at least three zones"
        )
        found.append(Finding("Raft", problem))
    return found


def _to_findings(subject: str, warnings: Sequence[str]) -> list[Finding]:
    return [Finding(subject, warning) for warning in warnings] or [Finding(subject)]


@contextmanager
def _capture_warnings() -> Iterator[list[str]]:
    """Collect the warnings that a node's components log while they are being opened."""
    collector = _Collector()
    globalLogPublisher.addObserver(collector)
    try:
        yield collector.messages
    finally:
        globalLogPublisher.removeObserver(collector)


@implementer(ILogObserver)
class _Collector:
    def __init__(self) -> None:
        self.messages: list[str] = []

    def __call__(self, event: LogEvent) -> None:
        if event.get("log_level") in (LogLevel.warn, LogLevel.error, LogLevel.critical):
            self.messages.append(formatEvent(event))
