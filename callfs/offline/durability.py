"""Makes a tree of new files durable."""

import errno
import os
from pathlib import Path

from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import FileSystemSync
from callfs.runtime.durable_files import sync_directory, sync_path


def sync_tree(directory: Path, opened_before: int) -> None:
    """
    Flush all files and directories of a tree to stable storage. This call blocks.

    One ``syncfs`` is enough on the file systems on which the daemon trusts it. On others, such as FUSE, it can
    succeed without writing anything, so each file and directory gets its own fsync.

    :param opened_before: a descriptor on the same file system that was opened before the files were written.
        ``syncfs`` reports only the write errors that occurred since then.
    :raises OSError: some data could not be written.
    """
    if not SyncfsFlusher(str(directory)).is_supported or os.fstat(opened_before).st_dev != directory.stat().st_dev:
        _sync_entries(directory)
    elif not FileSystemSync().sync(opened_before):
        # An fsync of a reopened file could falsely succeed, because the kernel may have forgotten the error.
        raise OSError(errno.EIO, "The file system reported a write error", str(directory))
    sync_directory(os.path.realpath(directory))


def _sync_entries(directory: Path) -> None:
    with os.scandir(directory) as entries:
        for entry in entries:
            path = Path(entry.path)
            if entry.is_dir(follow_symlinks=False):
                _sync_entries(path)
                sync_path(path)
            elif entry.is_file(follow_symlinks=False):
                sync_path(path)
