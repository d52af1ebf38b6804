"""The two trees of a sync, and one run of the synchronizer on them."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from callfs.cli.files.copiers import Copier, Downloader, RemoteCopier
from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.selection import Selection
from callfs.cli.files.sync import Report, Synchronizer, SyncOptions
from callfs.cli.files.transfer_pool import TransferPool
from callfs.client import AuthenticationFailed, FileNotFound


@dataclass(frozen=True)
class Task:
    """
    A sync from a server.

    :param target: a path on a server, or a local directory.
    :param jobs: the number of concurrent transfers, or ``None`` for the default.
    :param share: whether an existing target keeps its readers, although the source as a whole is private.
    """

    servers: Servers
    source: RemotePath
    target: RemotePath | str
    options: SyncOptions
    jobs: int | None
    report: Report | None
    share: bool = False

    @contextmanager
    def naming_refusals(self) -> Iterator[None]:
        """If a key is refused in the block, find out which of the two it is."""
        try:
            yield
        except AuthenticationFailed as error:
            for remote in (each for each in (self.source, self.target) if isinstance(each, RemotePath)):
                client = self.servers.client(remote)
                try:
                    client.stat("/")
                except AuthenticationFailed:
                    command = f"callfs login {client.url}" + f" --name {remote.server}" * bool(remote.server)
                    raise PermissionError(
                        f"{client.url} refuses the key, which may be revoked or expired; save a valid one with "
                        f"'{command}'"
                    ) from error
            raise

    def source_tree(self) -> RemoteTree:
        """Return the source as it is now."""
        return RemoteTree(
            self.servers.client(self.source),
            self.source.path,
            details=not isinstance(self.target, str),
            checksums=self.options.checksum,
        )

    def target_tree(self) -> RemoteTree | LocalTree:
        """Return the target as it is now. A tree remembers what it has seen, so it serves only one run."""
        self.servers.forget_modes()
        if isinstance(self.target, str):
            return LocalTree(self.target)
        return self.servers.target_tree(self.target, details=True)

    def start(
        self,
        target: RemoteTree | LocalTree,
        pool: TransferPool,
        selection: Selection | None = None,
    ) -> Synchronizer:
        """Compare the trees and start the transfers. The caller finishes with :meth:`Synchronizer.delete`."""
        source = self.source_tree()
        root = source.stat("")
        if not root.is_directory:
            command = "get" if isinstance(target, LocalTree) else "cp"
            raise UsageFailure(
                f"{self.source.server}:{self.source.path} is not a directory; use 'callfs {command}' to copy a file"
            )
        if selection is not None:
            source.look_up_ahead(selection.lookups(), pool.jobs)
        copier: Copier = (
            Downloader(source, target)
            if isinstance(target, LocalTree)
            else RemoteCopier(source, target, overwrite=True, relays=True)
        )
        options, inherited = replace(self.options, selection=selection), self.servers.copy_intent(self.source)
        with suppress(FileNotFound, FileNotFoundError):
            if self.share and target.stat("").is_directory:
                root, inherited, options = replace(root, private=False), None, replace(options, keep_readers=True)
        synchronizer = Synchronizer(copier, pool, options, self.report)
        synchronizer.run(root, inherited=inherited)
        return synchronizer
