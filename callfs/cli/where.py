"""``callfs where``: shows which nodes store a file's content, and which file owns a blob."""

from __future__ import annotations

from typing import Any

import click
from twisted.python.threadpool import ThreadPool

from callfs.cli.options import config_option
from callfs.cli.output import size_text, table
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.fs.placement.rules import backend_of
from callfs.ids import is_blob_id
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobRef, Inode, LocalPlacement
from callfs.paths import canonical


@click.command()
@config_option
@click.argument("name", metavar="PATH|BLOB")
def where(name: str) -> None:
    """
    Show where the file PATH is stored, or the file that owns the blob BLOB.

    BLOB is the blob_id of a log event. The command can run while the daemon is running.

    Exit status: 0 on success, 1 on failure or if the file does not exist, 2 on a usage or configuration error.
    """

    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        await store.open()
        inode = await _inode(store, name)
        if inode.blob is None:
            raise CommandFailed(f"{inode.path} is a directory; only files have content")
        urls = {instance.id: instance.api_endpoint for instance in await store.instances()}
        click.echo(f"{inode.path}: {size_text(inode.blob.size)}, owned by {inode.owner}")
        rows = [(copy.id, *_location(copy, urls)) for copy in inode.blob.stored_blobs() or inode.blob.copies()]
        click.echo("\n".join(table(("BLOB", "BACKEND", "NODE", "URL"), rows)))

    run_with_store("where", job, read_only=True)


async def _inode(store: IMetadataStore, name: str) -> Inode:
    if is_blob_id(name):
        inode, missing = (
            await store.get_by_blob(name),
            f"no file references the blob {name}; it was replaced or removed",
        )
    else:
        path = canonical(name)
        inode, missing = await store.get(path), f"{path} does not exist"
    if inode is None:
        raise CommandFailed(missing)
    return inode


def _location(copy: BlobRef, urls: dict[str, str]) -> tuple[str, str, str]:
    node = copy.placement.instance_id if isinstance(copy.placement, LocalPlacement) else ""
    return backend_of(copy.placement), node or "all", urls.get(node, "")
