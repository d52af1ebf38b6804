"""
``callfs cluster init --convert``: turns the installed server into the first node of a cluster.

The content stays where it is. The metadata is copied to Raft, and one rename then switches the configuration. The
record of :func:`callfs.jobs.health.conversion.conversion_record` tells a later run that the new files are ours:

- Before the switch, the old server may have run again, so that run discards the copy and starts over.
- After the switch, it starts the node and finishes.

A failure is rolled back only while the new node has not registered. Afterwards, it may have replaced content that
the old database refers to.
"""

import fcntl
import os
import shutil
import signal
import subprocess  # nosec B404
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from callfs.cli.cluster.data_owner import acting_as_owner
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.identity import NodeOptions, beside_listener, only_address
from callfs.cli.cluster.node_files import (
    certificate_files,
    locked_data_directory,
    member_settings,
    ownership_model,
    write_certificates,
)
from callfs.cli.cluster.setup import _write_first_log_entry, new_identity, ready_summary
from callfs.cli.cluster.startup import wait_until_ready
from callfs.cli.cluster.unused_store import has_registered
from callfs.cli.cluster_init import backups, checks
from callfs.cli.setup.installation import Installation, inspect
from callfs.cli.setup.offsite import is_deferred
from callfs.cli.setup.systemd import SERVICE, Unit, read_unit, recent_log, systemctl
from callfs.config.loader import load
from callfs.config.schema import Config
from callfs.jobs.health.conversion import conversion_record
from callfs.offline.reporting import CommandFailed
from callfs.offline.store_files import is_made_by_init
from callfs.runtime.certificates import CertificateAuthority
from callfs.runtime.durable_files import replace_durably, sync_path
from callfs.runtime.file_status import exists, lexists

_SUFFIX = ".single-node"
_READY_SECONDS = 120.0
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def convert_service(
    given_file: Path | None, options: NodeOptions, backs_up: bool, invite: Callable[[Config], str]
) -> None:
    """
    Convert the server that systemd runs, or finish its conversion.

    :param given_file: the value of ``--config``.
    :param invite: returns the instructions for adding a node.
    """
    service = _find_service()
    path = service.directory / service.config_file
    if given_file is not None and given_file.resolve() != path.resolve():
        raise click.UsageError(f"The service uses {path}, not {given_file}; omit --config.")
    with _locked(path.parent) as lock:
        config = load(path, service.environment, service.directory).config
        if not is_made_by_init(config):
            _Conversion(inspect(None), options, lock).run(backs_up)
            config = load(path, service.environment, service.directory).config
        elif options.match(config):
            _start_service()
        else:
            raise SetupFailed(f"this machine is already a node at {config.advertise_url}; omit the other options")
        view = wait_until_ready(config, None, _READY_SECONDS)
        if exists(conversion_record(path)):
            _finish(config, path, backs_up)
        click.echo(f"{ready_summary(config, view)}\n\n{invite(config)}")


def _find_service() -> Unit:
    if os.geteuid() != 0:
        raise SetupFailed("--convert changes the system's service, so it needs root")
    try:
        return read_unit(SERVICE)
    except CommandFailed:
        raise SetupFailed(
            "--convert needs the systemd service. Without it, restore a backup as in 'Convert a node that has "
            "data' in the manual's cluster guide"
        ) from None


@contextmanager
def _locked(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SetupFailed("another conversion is running; wait for it to finish") from None
        yield descriptor
    finally:
        os.close(descriptor)


def _start_service() -> None:
    started = time.time()
    try:
        systemctl("start", SERVICE)
    except CommandFailed as error:
        raise SetupFailed("\n".join([f"the node did not start: {error}", *recent_log(SERVICE, started)])) from None


def _finish(config: Config, path: Path, backs_up: bool) -> None:
    """Retire the old database, so that no daemon starts on it, and back up the cluster."""
    backups.cover_cluster()
    database = config.metadata_store.sqlite_path
    with acting_as_owner(database):
        for ending in ("", "-wal"):
            if exists(f"{database}{ending}"):
                os.rename(f"{database}{ending}", f"{database}{_SUFFIX}{ending}")
        for ending in ("-shm", "-lock", "-reserve"):
            Path(f"{database}{ending}").unlink(missing_ok=True)
        sync_path(database.parent)
    click.echo(f"Converted the server. Its old files are {path.resolve()}{_SUFFIX} and {database}{_SUFFIX}.")
    if backs_up and backups.backup_directory():
        backups.back_up("The converted node is running. Correct that, and run this command again.")
    conversion_record(path).unlink()


class _Conversion:
    """
    The steps up to the start of the new node. Creating it checks them, and changes nothing.

    :param lock: the descriptor that excludes other conversions. Child processes hold it too, as they can outlive a
        killed command.
    """

    def __init__(self, server: Installation, options: NodeOptions, lock: int) -> None:
        checks.require_convertible(server, options)
        backups.require_current_unit()
        old, path = server.config, server.config_file
        assert old.backend.localfs_root_path is not None
        self._server, self._lock = server, lock
        self._identity = new_identity(
            replace(options, node_id=old.instance_discovery.instance_id),
            beside_listener(options.address or only_address(), old),
        )
        settings = member_settings(path, self._identity, old.backend.localfs_root_path, keeps_listener=True)
        if old.server.acme_domains:
            settings["server.external_url"] = old.external_url  # the other nodes cannot derive it
        self._config = checks.converted_config(server, settings)
        self._content = server.content_with(settings)
        self._record = conversion_record(path)
        self._draft = path.with_name(f".converted-{path.name}")
        self._saved = Path(f"{path.resolve()}{_SUFFIX}")
        self._new_files = [self._draft, self._saved, *certificate_files(path).values()]
        self._require_no_other_cluster()

    def _require_no_other_cluster(self) -> None:
        if not exists(self._record):
            for path in (self._config.raft.data_dir, *self._new_files):
                if lexists(path):
                    raise SetupFailed(f"{path} is left from an earlier cluster; move it elsewhere")
        elif self._has_served():
            raise SetupFailed(
                f"the converted node has run, but {self._server.config_file} is the old configuration, whose "
                "database lacks the later changes. Put the converted configuration back"
            )

    def _has_served(self) -> bool:
        """Return whether the node has registered under the URL in the record, which an earlier run may have set."""
        if exists(self._draft):  # the copy is unfinished, and may be unreadable
            return False
        discovery = replace(self._config.instance_discovery, advertise_url=self._record.read_text())
        return has_registered(replace(self._config, instance_discovery=discovery))

    def run(self, backs_up: bool) -> None:
        """Back up, convert and start the node. If that fails or is interrupted, bring the old server back."""
        if backs_up:
            if not backups.backup_directory():
                raise SetupFailed(
                    "this server has no scheduled backup. Run 'callfs setup --backup-dir DIR', or back up in "
                    "another way and pass --no-backup"
                )
            if is_deferred(self._server.config, self._server.config_file):
                click.echo("With the next backup, this restored server takes over the off-site repository.")
            backups.back_up("Nothing was changed. Correct that, or back up in another way and pass --no-backup.")
        for number in _SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, signal.default_int_handler)
        was_running = self._server.service.is_running or exists(self._record)
        replace_durably(self._record, self._config.advertise_url.encode())
        try:
            click.echo("Stopping the service, and copying the metadata...")
            systemctl("stop", SERVICE)
            with locked_data_directory(self._server.config):
                self._discard()
                self._prepare()
                self._write_configuration(self._server.config_file, self._content)
            _start_service()
        except BaseException:
            for number in _SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            click.echo(self._roll_back(was_running), err=True)
            raise

    def _prepare(self) -> None:
        path, identity = self._server.config_file, self._identity
        like = ownership_model(path, self._config.backend.localfs_root_path)
        write_certificates(path, identity.node_id, identity.address.host, CertificateAuthority.create(), like)
        self._write_configuration(self._saved, self._server.content)
        self._write_configuration(self._draft, self._content)
        with acting_as_owner(*self._config.data_paths()):
            _write_first_log_entry(self._config)
        self._copy_metadata()
        self._draft.unlink()
        if path.read_bytes() != self._server.content:
            raise SetupFailed(f"{path} has been edited meanwhile; run this command again")

    def _write_configuration(self, path: Path, content: bytes) -> None:
        like = self._server.config_file.stat()
        replace_durably(path.resolve(), content, like.st_mode & 0o777, (like.st_uid, like.st_gid))

    def _copy_metadata(self) -> None:
        """Stream an export into the new store. The import reads every record back."""
        with (
            self._spawn("export", self._server.config_file, stdout=subprocess.PIPE) as source,
            self._spawn("import", self._draft, stdin=source.stdout) as target,
        ):
            assert source.stdout is not None
            source.stdout.close()  # otherwise the export would block if the import fails
            try:
                if target.wait() or source.wait():
                    raise SetupFailed(
                        "the metadata could not be copied; correct the cause, and run this command again"
                    )
            finally:
                for process in (source, target):
                    process.kill()
                    process.wait()

    def _spawn(self, verb: str, config_file: Path, **streams: Any) -> subprocess.Popen[bytes]:
        """Start ``callfs metadata`` with the service's user and environment."""
        service, account = self._server.service, self._server.account
        environment = {key: value for key, value in os.environ.items() if not key.startswith("CALLFS_")}
        # The import may spool its input, and /tmp may be in memory.
        environment |= {**service.environment, "TMPDIR": str(self._config.raft.data_dir)}
        return subprocess.Popen(  # nosec B603
            [sys.executable, "-P", "-m", "callfs", "metadata", verb, "--config", str(config_file)],
            env=environment,
            cwd=service.directory,
            user=account.pw_uid,
            group=account.pw_gid,
            extra_groups=os.getgrouplist(account.pw_name, account.pw_gid),
            umask=0o077,
            pass_fds=[self._lock],
            **streams,
        )

    def _discard(self) -> None:
        """Remove the files of a conversion whose node has never registered."""
        directory = self._config.raft.data_dir
        self._draft.touch(0o600)  # marks a half-removed copy as unfinished
        with acting_as_owner(*self._config.data_paths()):
            if exists(directory):
                shutil.rmtree(directory)
        for path in self._new_files:
            path.unlink(missing_ok=True)

    def _roll_back(self, was_running: bool) -> str:
        """Return to the old server if that loses nothing, and return a sentence on the result."""
        path = self._server.config_file
        try:
            if is_made_by_init(self._server.load().config):
                systemctl("stop", SERVICE)
                if self._has_served():
                    systemctl("start", "--no-block", SERVICE)
                    return "The new node may have changed files, so it stays. Run this command again to finish."
                self._write_configuration(path, self._server.content)
            self._discard()
            self._record.unlink()
            if was_running:
                systemctl("start", SERVICE)
        except (CommandFailed, OSError) as error:
            return f"The return to the previous server failed too: {error}. Run this command again."
        return "The previous configuration and database are in effect again."
