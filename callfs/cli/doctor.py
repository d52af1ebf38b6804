"""``callfs doctor``: diagnoses problems with a node and its environment, and suggests fixes."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import click
from twisted.internet.defer import succeed
from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogPublisher
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.sidecar_files import read_sidecar
from callfs.cli.administrator import local_client
from callfs.cli.connect import connect, node_url
from callfs.cli.files.common import printable
from callfs.cli.json_report import json_report, record, record_item
from callfs.cli.node_status import PROBE_TIMEOUT_SECONDS, TIMEOUT_SECONDS, explain_failure
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.running_daemon import running_pid
from callfs.cli.status_report import settled, subject_of
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.cli.version import inspect_software
from callfs.client import CallFSError as ClientError
from callfs.client.daemon import DaemonFailure
from callfs.config.rules import unknown_peer_warnings
from callfs.config.schema import Config
from callfs.daemon.foreign_files import bucket_notice, data_directory_notice
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, StartupError
from callfs.jobs.health.conversion import check_conversion
from callfs.jobs.health.encryption import check_encryption
from callfs.jobs.health.machine import check_machine
from callfs.jobs.health.store import (
    check_checksums,
    check_clock,
    check_heartbeat,
    check_responding,
    describe_history,
    node_subject,
)
from callfs.metadata.go_server import GoServerDatabase
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import encryption_of
from callfs.model import Instance, LocalPlacement, S3Placement
from callfs.paths import ROOT
from callfs.runtime.quantities import count_text
from callfs.storage.cluster_state import with_omitted_heartbeat
from callfs.storage.context import MICROSECONDS
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, Verdict, warning
from callfs.telemetry.metrics import Metrics
lazy from callfs.sftp.host_keys import read_files


@click.command()
@config_option
@json_report("findings")
def doctor() -> None:
    """
    Check the configuration and everything that it refers to, and suggest fixes.

    Checks directories, free space and quotas, certificates, the open file limit, the metadata store, S3, the local
    daemon, the other nodes and their clocks, and the redundancy of all files. Also shows the size of the history,
    and files in the data directory or the bucket that CallFS does not serve. A running daemon reports the
    optimizations and protections that its sandbox or its system has turned off.

    The output starts with that of `callfs version --verbose`, and includes the findings of `callfs status`. Those
    marked NOTE, such as a single disk or an old backup, do not affect the exit status.

    The command changes nothing and can run while the daemon is running. Run it as the daemon's user, so that it
    checks that user's permissions and quotas.

    Exit status: 0 if all checks pass, 1 if problems were found, 2 on a usage or configuration error.
    """
    software = inspect_software()
    click.echo("\n".join(software.lines()) + "\n")
    record(software=software.as_json())
    loaded = load_configuration(config_path(), warn=False)
    config: Config = loaded.config
    problems: list[str] = []

    def show(findings: Iterable[Finding]) -> None:
        for each in findings:
            mark = "NOTE   " if each.is_advisory else "FINDING" if each.is_problem else "ok     "
            click.echo(f"{mark} {each.subject.label}" + (f": {each.line}" if each.line else ""))
            state = {"FINDING": "problem", "NOTE   ": "note"}.get(mark, "ok")
            record_item("findings", state=state, **each.identity_json(), text=each.line)
            if mark == "FINDING":
                problems.append(each.subject.label)

    show(_to_findings(Code.CONFIGURATION_WARNING, about(Kind.CONFIGURATION), loaded.warnings))
    show(
        Finding(Code.CONFIGURATION_DOUBT, about(Kind.CONFIGURATION), text, is_advisory=True)
        for text in (*loaded.doubts, *loaded.conversions)
    )
    show(check_conversion(loaded.path))
    show(check_machine(config, running_pid(config)))
    show(check_host_keys(config))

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
                if peers := unknown_peer_warnings(config, {node.id for node in nodes}):
                    show(_to_findings(Code.CONFIGURATION_WARNING, about(Kind.CONFIGURATION), peers))
                checksums += await check_local_checksums(config, store)
                history += await describe_history(
                    store, reactor, wall_clock(), config.backend.s3_bucket_name is not None
                )
                (root,) = await store.get_chain(ROOT)
                history += check_encryption(config, encryption_of(root))
            except (CallFSError, StartupError) as error:
                warnings.append(str(error))
                is_go_server = isinstance(error, GoServerDatabase)
        # The files of the Go server must stay where they are.
        notices = [] if is_go_server else [data_directory_notice(loaded)]
        show(_to_findings(Code.COMPONENT_FAILED, about(Kind.METADATA_STORE, config.metadata_store.type), warnings))
        with _capture_warnings() as warnings:
            # No content is read, and a missing key is one of the findings.
            if bucket := build_shared_bucket(config, reactor, pool, Metrics(), wall_clock, keys=Keyring()):
                try:
                    await bucket.bucket.check()
                    notices += [] if is_go_server else [await bucket_notice(loaded, bucket)]
                    if nodes:
                        checksums += await check_checksums(config, store, S3Placement(), bucket.bucket.read_sidecar)
                except (CallFSError, StartupError) as error:
                    warnings.append(str(error))
                await bucket.blobs.close()
                show(_to_findings(Code.COMPONENT_FAILED, about(Kind.S3), warnings))
        show(warning(Code.FOREIGN_FILES, about(Kind.FOREIGN_FILES), notice) for notice in notices if notice)
        show(checksums + history)
        show(check_daemon(config, nodes, set(problems)))
        if problems:
            raise CommandFailed(count_text(len(problems), "finding"))

    run_with_store("doctor", job, read_only=True)


def check_host_keys(config: Config) -> list[Finding]:
    """Check the files of the SFTP server's host keys, if there are any."""
    if not (config.sftp.listen_addr and config.sftp.host_key_files):
        return []
    try:
        read_files(config.sftp.host_key_files)
    except StartupError as error:
        return [warning(Code.HOST_KEYS_UNUSABLE, about(Kind.HOST_KEYS), str(error))]
    return [Finding(Code.OK, about(Kind.HOST_KEYS))]


async def check_local_checksums(config: Config, store: IMetadataStore) -> list[Finding]:
    """Count the blobs on this node's disk that have no checksums."""
    if (root := config.backend.localfs_root_path) is None:
        return []
    layout, disk = BlobLayout(root, DirectoryFsync()), LocalPlacement(config.instance_discovery.instance_id)
    return await check_checksums(config, store, disk, lambda blob_id: succeed(read_sidecar(layout, blob_id)))


def check_daemon(config: Config, nodes: list[Instance], reported: set[str]) -> Iterator[Finding]:
    """
    Contact every node, and report the daemon's assessment.

    :param reported: the subject labels of the problems that this process has already found on this node.
    """
    own_id = config.instance_discovery.instance_id
    try:
        with local_client(config, TIMEOUT_SECONDS) as client:
            findings = settled(client.status)["findings"]
    except ClientError as error:
        yield explain_failure(config, error)
        yield from (check_node(config, node, False) for node in nodes if node.id != own_id)
        return
    contacted = {node_subject(node): check_node(config, node, len(nodes) == 1) for node in nodes}
    yield from contacted.values()
    for each in findings:
        # A patch release on another node may know more codes and kinds.
        code = next((known for known in Code if known == each["code"]), Code.UNCLASSIFIED)
        kind = next((known for known in Kind if known == each["subject_kind"]), Kind.OTHER)
        subject = Subject(kind, each["subject_name"] or "", each["subject"])
        is_problem = each["severity"] not in ("ok", "info") or bool(each.get("alarm"))
        if each["node"] == own_id and subject.label in reported:
            continue
        if (direct := contacted.get(subject)) and (direct.is_problem or not is_problem):
            continue
        is_fallback = code is Code.FALLBACK or subject.kind is Kind.SANDBOX  # only the daemon can find these
        if is_problem or is_fallback or (each["node"] is None and subject.kind is not Kind.HISTORY):
            is_elsewhere = each["node"] not in (None, own_id) and each["severity"] != "critical"
            step = f"\n        Next step: {printable(each['next_step'])}" if each["next_step"] else ""
            yield Finding(
                code,
                subject._replace(label=printable(subject_of(each))),
                printable(each["text"]) + step,
                verdict=Verdict.NEEDS_ATTENTION if is_problem else Verdict.SAFE,
                is_advisory=is_elsewhere or each["advisory"],
            )


def check_node(config: Config, node: Instance, is_alone: bool) -> Finding:
    """Contact a node, and compare its clock with the local clock."""
    url = node_url(config, node.id, node.api_endpoint)
    token_for = node.id if node.root_id is None else None
    try:
        # Other nodes must be able to verify the certificate. A single node may trust its own.
        client = connect(config, url, PROBE_TIMEOUT_SECONDS, own_certificate=is_alone, token_for=token_for)
        report = client.get("/v1/internal/self-report")
    except DaemonFailure as failure:
        # This node has already responded locally, and omits its heartbeats while it is idle.
        is_running = failure.code or node.id == config.instance_discovery.instance_id
        silence = None if is_running else check_heartbeat(node, wall_clock())
        return silence or warning(Code.NODE_UNREACHABLE, node_subject(node), str(failure))
    skew_seconds = (report["at"] - wall_clock()) / MICROSECONDS
    if node.id != config.instance_discovery.instance_id:  # a stopped Raft member has outdated heartbeats
        return check_clock(node, skew_seconds)
    node = with_omitted_heartbeat(node, report.get("omitted_heartbeat_at"))
    return check_responding(node, skew_seconds, wall_clock())


def _to_findings(code: Code, subject: Subject, warnings: Sequence[str]) -> list[Finding]:
    return [warning(code, subject, text) for text in warnings] or [Finding(Code.OK, subject)]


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
