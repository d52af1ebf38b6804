"""Has the server copy a directory to a new path for ``callfs cp``, and reports the result."""

from __future__ import annotations

from functools import partial

from callfs.cli.files.failures import is_fatal
from callfs.cli.files.private_copies import PrivateCopies
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.interrupt import cleanup_on_signal
from callfs.client import FileNotFound
from callfs.client.readers import KEEP, SOURCE, directory_of
from callfs.client.tree_copies import Result, TreeCopy


def copy_on_server(
    servers: Servers, source: RemotePath, target: RemotePath, pool: TransferPool, *, share: bool
) -> Result | None:
    """Copy a directory. Return ``None`` if the server cannot, for example because the target exists."""
    client, directory = servers.client(source), directory_of(target.path)
    if client is not servers.client(target) or pool.is_aborted or client.exists(target.path):
        return None
    leaves_home_or_share = not share and client._copy_intent(source.path, target.path) == SOURCE
    copy = TreeCopy(client, source.path, target.path)
    start = partial(copy.start, KEEP if share else SOURCE, stop_on_error=False, jobs=pool.chosen_jobs)
    try:
        is_started = start()
    except FileNotFound:
        client.mkdir(directory, if_private=servers.target_tree(target).private_above(""))
        is_started = start()
    if not is_started:
        return None
    with cleanup_on_signal(copy.remove):
        result = copy.wait(partial(_count, pool.meter))
    is_shared = leaves_home_or_share and client.exists(target.path) and not client.stat(target.path).is_private
    # The new directories have no grants, so those that are not private all have the same readers.
    if (is_shared or result.private_count) and (readers := ", ".join(client._other_readers(directory))):
        notices = PrivateCopies(target.server, pool.note)
        if is_shared:
            notices.add_shared(target.path, readers)
        for path in result.private:
            notices.add(path, readers)
        notices.finish(unnamed=result.private_count - len(result.private))
    if not result.is_unfinished:
        _report_problems(result, pool)
    return result


def _count(meter: ProgressMeter, files: int, size: int) -> None:
    meter.add_file(size, files)
    meter.add_bytes(size)
    for _ in range(files):
        meter.finish_file()


def _report_problems(result: Result, pool: TransferPool) -> None:
    if unnamed := result.skipped - len(result.problems):
        pool.note(f"{unnamed} entries were skipped besides the following; a copy into the result names all")
    for path, error in result.problems:
        if is_fatal(error):
            error.add_note("any remaining entries were skipped")
            raise error
        pool.report_error(error, path)
