"""The passes of ``callfs policy recall``."""

import time
from dataclasses import dataclass, field

import click

from callfs.cli.files.common import printable
from callfs.cli.json_report import record, record_item
from callfs.cli.output import count_text, show_progress, size_text
from callfs.client import CallFSError, Client

_MAX_PASSES = 10
_MAX_REMEMBERED = 10_000


@dataclass
class Recall:
    """
    One run of the command. Its methods raise :class:`callfs.client.CallFSError` unless they are complete.

    :ivar _reported: the first paths that have failed. A pass over the root meets each of them twice.
    """

    client: Client
    path: str
    _reported: set[str] = field(default_factory=set)

    def plan(self) -> tuple[int, int]:
        """Check that everything fits, and return the number of files and the size of their new pieces."""
        files = size = 0
        for batch in self.client.recall_batches(self.path, dry_run=True):
            files, size = files + batch.files, size + batch.bytes
            self._report(batch.failed)
        if self._reported:
            raise CallFSError("the files listed above cannot be recalled, so nothing was changed")
        return files, size

    def preview(self) -> None:
        """Print what :meth:`run` would do."""
        files, size = self.plan()
        record(files=files, bytes=size)
        click.echo(f"Would recall {count_text(files, 'file')} ({size_text(size)} on disks). Nothing was changed.")

    def run(self, keep_seconds: int) -> None:
        """Repeat passes until one finds nothing, because content can arrive behind the cursor."""
        files = size = before = 0
        with show_progress("Recalling", self.plan()[0], time.monotonic) as progress:
            for _ in range(_MAX_PASSES):
                before = files
                for batch in self.client.recall_batches(self.path, keep_old=keep_seconds):
                    files, size = files + batch.files, size + batch.bytes
                    record(files=files, bytes=size)
                    progress.step(batch.files)
                    self._report(batch.failed)
                if files == before or self._reported:
                    break
        click.echo(f"Recalled {count_text(files, 'file')} ({size_text(size)} on disks).")
        if self._reported:
            raise CallFSError("the files listed above stay in S3; fix the cause, and run the command again")
        if files != before:
            raise CallFSError("clients keep storing files in S3; stop them, and run the command again")
        if self.path == "/":
            click.echo("No file or version needs the bucket now. Earlier backups may, so make a new one.")
        else:
            click.echo("Deleted files and earlier versions are included only in a recall of /.")

    def _report(self, failed: tuple[tuple[str, str], ...]) -> None:
        for path, reason in failed:
            if path not in self._reported:
                record_item("failed", path=path, reason=reason)
                click.echo(printable(f"not recalled: {path}: {reason}"), err=True)
            if len(self._reported) < _MAX_REMEMBERED:
                self._reported.add(path)
