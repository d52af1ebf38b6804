"""``callfs repair``: sends the content of lost files from the backups to the running node."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import click
import msgspec

from callfs.cli.administrator import local_client
from callfs.cli.connect import connect, run_or_exit
from callfs.cli.files.common import printable
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import json_report, record_item
from callfs.cli.keys import command_keys, key_file_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.client import CallFSError
from callfs.client.bodies import Body
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import Config
from callfs.jobs.health.last_backup import read_backups
from callfs.jobs.health.offsite import record_paths
from callfs.jobs.redundancy.lost_files import LostFile, Page
from callfs.jobs.stored_alarms import CORRUPTION
from callfs.offline.backup.search import BackupSearch
from callfs.offline.content import ContentUnreadable
from callfs.runtime.quantities import count_text

_ROUTES = "/v1/internal/repair"
_TIMEOUT_SECONDS = 7 * 86_400.0
"""One request may read terabytes."""
_STATUS_SECONDS = 30.0


@click.command()
@config_option
@click.option("--deep", is_flag=True, help="First read all content, to find the damage that is not known yet.")
@click.option(
    "--remove-lost",
    is_flag=True,
    help="Remove the damaged files and versions that no backup has. This cannot be undone.",
)
@click.option("--no-backup", is_flag=True, help="Search no backup. Use this with --remove-lost if none is left.")
@key_file_option
@json_report("repaired", "removed", "failed")
@click.argument(
    "folders", metavar="[DIR]...", nargs=-1, type=click.Path(exists=True, file_okay=False, path_type=Path)
)
def repair(folders: Sequence[Path], deep: bool, remove_lost: bool, no_backup: bool) -> None:
    """
    Repair the files whose content is damaged or missing from the backups in DIR, while the daemon is running.

    DIR defaults to the directory of this node's last backup. All backups in it are searched by SHA-256, so the
    command also repairs renamed files, old versions and the trash, on all nodes. Nothing else about a file changes.
    A file that still has an intact copy on another node is repaired automatically instead.

    --remove-lost removes nothing if a backup was not searched, such as another node's or, without DIR, those
    off-site. It keeps a file whose copy cannot be checked.

    The JSON report has the lists repaired, removed and failed.

    Exit status: 0 if no lost file remains, 1 on failure or if some do (they are listed), 2 on a usage or
    configuration error.
    """
    if no_backup and folders:
        raise click.UsageError("--no-backup cannot be combined with DIR")
    config = load_configuration(config_path(), warn=False).config
    is_default = not (folders or no_backup)
    if is_default:
        folders = sorted({Path(each.destination).parent for each in read_backups(config)})
    search = BackupSearch(folders, command_keys(config))
    if is_default and not folders:
        search.gaps.append("no backup is recorded on this node's disk; name its directory as DIR")
    if is_default and record_paths(config):
        search.gaps.append("the off-site backups were not searched; 'restic restore' fetches one for use as DIR")
    exit_on_signals("repair")

    def job() -> None:
        _Repair(connect(config, None, _TIMEOUT_SECONDS), search).run(deep, remove_lost, bool(folders))
        _mention_alarm(config)

    run_or_exit("repair", job)


def _mention_alarm(config: Config) -> None:
    """Say how to end the corruption alarm, which outlasts a repair. The repair has succeeded even if this fails."""
    with suppress(CallFSError), local_client(config, _STATUS_SECONDS) as client:
        if any(each.get("alarm") == CORRUPTION for each in client.status()["findings"]):
            click.echo("The corruption alarm remains. Check the disks and memory, then run:")
            click.echo(f"callfs status --acknowledge {CORRUPTION}")


class _Repair:
    """One run of the command."""

    def __init__(self, daemon: DaemonClient, search: BackupSearch) -> None:
        self._daemon = daemon
        self._search = search
        self._repaired = 0
        self._removed = 0
        self._failed = 0
        self._not_found = 0
        self._copy_advice = ""

    def run(self, is_deep: bool, removes: bool, has_backups: bool) -> None:
        if is_deep:
            self._verify()
        lost: dict[bytes, list[LostFile]] = {}
        for page in self._pages("lost"):
            self._copy_advice = page.advice or self._copy_advice
            for file in page.files:
                lost.setdefault(file.sha256, []).append(file)
        if not (lost or self._failed):
            click.echo("No file is lost." if is_deep else "No file is known to be lost; --deep reads all content.")
            return
        for found in self._search.find(list(lost)):
            for file in lost.pop(found.sha256):
                self._send(file, Body(found.read, found.size))
        remaining = [file for files in lost.values() for file in files]
        if remaining and has_backups:
            self._search.expect(remaining[0].store_id, {node for file in remaining for node in file.nodes})
        for gap in self._search.gaps if remaining else ():
            click.echo(printable(f"Warning: {gap}"), err=True)
        for file in remaining:
            self._recover(file, removes and not self._search.gaps)
        if self._repaired or not self._removed:
            click.echo(f"Repaired {count_text(self._repaired, 'file')}.")
        if self._removed:
            click.echo(f"Permanently removed {count_text(self._removed, 'lost file')}, as listed above.")
        if self._failed:
            raise DaemonFailure(
                f"{count_text(self._failed, 'file')} not repaired, as listed above. {self._advice()}"
            )

    def _verify(self) -> None:
        click.echo("Reading all content.", err=True)
        for page in self._pages("verify"):
            for path, reason in page.unchecked.items():
                self._report_failed(path, reason)

    def _pages(self, route: str) -> Iterator[Page]:
        after: str | None = ""
        while after is not None:
            page = msgspec.convert(self._daemon.post(f"{_ROUTES}/{route}", {"after": after}), Page)
            yield page
            after = page.after

    def _send(self, file: LostFile, content: Body) -> None:
        try:
            self._daemon.post_stream(f"{_ROUTES}/content?id={quote(file.id)}", content)
        except (DaemonFailure, ContentUnreadable) as error:
            self._report_failed(file.path, str(error))
        else:
            self._report_repaired(file)

    def _recover(self, file: LostFile, removes: bool) -> None:
        request = msgspec.to_builtins({"id": file.id, "sha256": file.sha256, "removes": removes})
        try:
            is_repaired = self._daemon.post(f"{_ROUTES}/recover", request)["is_repaired"]
        except DaemonFailure as failure:
            self._report_failed(file.path, str(failure))
            return
        if is_repaired:
            self._report_repaired(file)
        elif removes:
            self._removed += 1
            record_item("removed", path=file.path)
            click.echo(printable(f"removed {file.path}"))
        else:
            self._not_found += 1
            self._report_failed(file.path, "no intact copy was found")

    def _report_repaired(self, file: LostFile) -> None:
        self._repaired += 1
        record_item("repaired", path=file.path)
        click.echo(printable(f"repaired {file.path}"))

    def _report_failed(self, path: str, reason: str) -> None:
        self._failed += 1
        record_item("failed", path=path, reason=reason)
        click.echo(printable(f"not repaired: {path}: {reason}"), err=True)

    def _advice(self) -> str:
        if not self._not_found:
            return "Fix the cause, and run the command again"
        if self._copy_advice:
            return f"First {self._copy_advice}, and run the command again"
        if self._search.gaps:
            return (
                "Not every backup could be searched, so nothing was removed. Run 'callfs repair DIR' with usable "
                "backups, or upload the same content again. To give the files up, run 'callfs repair --remove-lost "
                "--no-backup'"
            )
        return (
            "Run 'callfs repair DIR' with other backups, or upload the same content again. To give the files up, "
            "run the command again with --remove-lost"
        )
