"""Checks of the machine that a node runs on. Everything in this module blocks."""

import os
import resource
import shutil
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

from cryptography import x509

from callfs.config.schema import Config
from callfs.errors import EMPTYING_DESTROYS
from callfs.jobs.health.acme import AcmeState, check_acme
from callfs.jobs.health.arrays import check_arrays, has_redundant_data
from callfs.jobs.health.offsite import check_offsite
from callfs.jobs.health.printed_secrets import check_printed_secrets
from callfs.jobs.health.second_copy import check_second_copies
from callfs.jobs.health.trial import check_trial
from callfs.runtime.copy_on_write import btrfs_of, has_no_cow
from callfs.runtime.disk_space import DiskState, describe_free_space, disk_state
from callfs.runtime.file_status import is_directory
from callfs.runtime.mounts import is_sandboxed
from callfs.runtime.quantities import size_text
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning

_MIN_OPEN_FILES = 4096
_EXPIRY_WARNING_DAYS = 30
_FREE_SPACE = (
    "free up space; after deleting files in CallFS, restore what is still needed and then run callfs trash empty "
    f"PATH, {EMPTYING_DESTROYS}"
)
_SAMPLED_DIRECTORIES = 64
_PROBE_BYTES = 4096
"""The size of the test write, which every node repeats all day."""


def check_machine(config: Config, pid: int | None, acme: AcmeState | None = None) -> list[Finding]:
    """
    Run all checks of this module.

    :param pid: the daemon's process ID, or ``None`` if it is not running.
    :param acme: the state of automatic HTTPS, if the caller is the daemon.
    """
    return [
        *check_trial(config),
        *check_printed_secrets(config),
        *check_directories(config),
        *check_arrays(_directories(config)),
        *check_copy_on_write(config),
        *check_certificates(config),
        *([check_acme(config, time.time(), acme)] if config.server.acme_domains else []),
        *_check_backup_records(config),
        _open_files(pid),
    ]


def _check_backup_records(config: Config) -> list[Finding]:
    """Check the records on the data disk. If it has failed, the findings of the other checks matter most."""
    try:
        return [*check_offsite(config, time.time_ns() // 1000), *check_second_copies(config)]
    except OSError as error:
        return [Finding(Code.NOT_CHECKED, about(Kind.BACKUP_RECORDS), f"not checked: {error}", is_advisory=True)]


def machine_id() -> str:
    """Return an ID that the nodes on one running kernel share, also in containers, or an empty string."""
    with suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""


def _directories(config: Config) -> list[Path]:
    return list(dict.fromkeys(path if os.path.isdir(path) else path.parent for path in config.data_paths()))


def check_directories(config: Config) -> Iterator[Finding]:
    """Check the permissions and free space of the data directories."""
    for directory in _directories(config):
        subject = about(Kind.DIRECTORY, str(directory))
        try:
            is_present = is_directory(directory)
        except OSError as error:
            step = "check its disk, and that the daemon's user may enter each directory above it"
            yield warning(Code.DIRECTORY_DENIED, subject, f"it is inaccessible: {error.strerror}", step)
            continue
        if not is_present:
            step = "check that its disk is mounted. A new node creates the last path component itself"
            yield warning(Code.DIRECTORY_MISSING, subject, "it does not exist", step)
        elif is_sandboxed(directory):
            yield warning(
                Code.DIRECTORY_SANDBOXED,
                subject,
                "its disk is writable, but the daemon's sandbox or mount is read-only",
                "run callfs setup, or add it to ReadWritePaths with systemctl edit callfs and restart the service; "
                "in a container, mount it for writing",
            )
        elif not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
            yield warning(
                Code.DIRECTORY_DENIED,
                subject,
                "the current user cannot write to it",
                "it must be owned by the daemon's user",
            )
        elif (state := disk_state(directory, _PROBE_BYTES)) is DiskState.FULL:
            yield warning(
                Code.DISK_FULL, subject, f"a test write failed with {describe_free_space(directory)}", _FREE_SPACE
            )
        elif state is not DiskState.WRITABLE:
            step = "check the kernel log, repair or replace the disk, and mount it again"
            yield warning(
                Code.DISK_WRITE_FAILED, subject, f"a test write failed because the disk is {state.value}", step
            )
        elif (free := shutil.disk_usage(directory).free) < 2 * (needed := config.server.min_free_bytes):
            left = size_text(max(0, free - needed))
            text = f"{left} left for uploads, above the {size_text(needed)} of server.min_free_bytes"
            yield warning(Code.DISK_LOW, subject, text, _FREE_SPACE)
        else:
            yield Finding(Code.OK, subject)


def check_copy_on_write(config: Config) -> Iterator[Finding]:
    """Check the no-COW attribute on btrfs. See :mod:`callfs.runtime.copy_on_write`."""
    databases: set[Path] = set()
    if (path := config.metadata_path) is not None:
        databases = {path if config.raft_metadata else path.resolve().parent}
        databases |= {each.parent for each in path.glob("**/*.sqlite3")} if config.raft_metadata else set()
    for directory in sorted({*databases, *filter(None, [config.backend.localfs_root_path])}):
        if (btrfs := btrfs_of(directory)) is None:
            continue
        # Without a second copy, btrfs could not repair the files anyway. An invisible state may hide a mirror.
        may_repair = btrfs.devices > 1 and has_redundant_data(Path("/sys/fs/btrfs", btrfs.uuid)) is not False
        if may_repair and any(map(has_no_cow, _sample(directory))):
            yield Finding(
                Code.BTRFS_NO_COW,
                about(Kind.DIRECTORY_FILES, str(directory)),
                "they have the no-COW attribute, so btrfs cannot repair them, and one failed disk can lose them",
                "stop the daemon, copy the directory with cp -a --reflink=never to a place without that attribute, "
                "and replace it with the copy",
                Verdict.AT_RISK,
                alarm="no_cow",
            )
        elif btrfs.devices == 1 and directory in databases and not has_no_cow(directory):
            yield warning(
                Code.BTRFS_DATABASE_COW,
                about(Kind.DATABASE_DIRECTORY, str(directory)),
                "it has copy-on-write enabled on btrfs, so a full disk or quota crashes the daemon",
                f"stop the daemon, run chattr +C {directory}, and start it again",
            )


def _sample(directory: Path) -> Iterator[Path]:
    """Yield a directory and some of its oldest files, which keep the attribute that it had."""
    yield directory
    # A database must not be opened here. Its reserve file was created with it.
    yield from directory.glob("*reserve")
    for shard in islice(directory.glob("blobs/??"), _SAMPLED_DIRECTORIES):
        with suppress(OSError), os.scandir(shard) as entries:  # btrfs lists entries in the order of their creation
            yield from [Path(each) for each in islice(entries, 1)]


def check_certificates(config: Config) -> Iterator[Finding]:
    """Check the expiry dates of the configured certificates."""
    step = "install a new certificate, then run systemctl reload callfs"
    for key in ("server.cert_file", "raft.tls_cert_file", "raft.tls_ca_file", "backend.internal_proxy_ca_file"):
        section, _, name = key.partition(".")
        path: Path | None = getattr(getattr(config, section), name)
        if path is None:
            continue
        subject = about(Kind.CERTIFICATE, key)
        try:
            certificates = x509.load_pem_x509_certificates(path.read_bytes())
        except (OSError, ValueError) as error:
            yield warning(Code.CERTIFICATE_UNREADABLE, subject, f"cannot read {path}: {error}", step)
            continue
        if (starts_at := max(each.not_valid_before_utc for each in certificates)) > datetime.now(UTC):
            text = f"it is not valid before {starts_at:%Y-%m-%d %H:%M} UTC, so the clock is probably behind"
            yield warning(Code.CERTIFICATE_NOT_YET_VALID, subject, text, "correct this machine's clock")
            continue
        first = min(certificates, key=lambda each: each.not_valid_after_utc)
        expires_at = first.not_valid_after_utc
        # A short-lived certificate is no problem until its usual renewal, with a third left, has been missed.
        notice = min(timedelta(days=_EXPIRY_WARNING_DAYS), (expires_at - first.not_valid_before_utc) / 4)
        if expires_at - datetime.now(UTC) < notice:
            yield warning(Code.CERTIFICATE_EXPIRING, subject, f"it expires on {expires_at.date()}", step)
        else:
            yield Finding(Code.OK, subject)


def _open_files(pid: int | None) -> Finding:
    """Check the daemon's open file limit, or this process's limit if the daemon is not running."""
    try:
        limit = resource.prlimit(pid or 0, resource.RLIMIT_NOFILE)[1]
    except OSError:
        return Finding(Code.OK, about(Kind.OPEN_FILES))
    if 0 <= limit < _MIN_OPEN_FILES:
        text = f"the daemon's limit is {limit}, including connections"
        return warning(
            Code.OPEN_FILES_LOW,
            about(Kind.OPEN_FILES),
            text,
            "set LimitNOFILE=65536 in its systemd unit, and restart it",
        )
    return Finding(Code.OK, about(Kind.OPEN_FILES))
