"""Refuses the sources that belong to the node itself, because importing them would never end or destroy it."""

import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from callfs import paths
from callfs.cli.files.failures import UsageFailure
from callfs.cli.importing.directory import Identity
from callfs.config.addresses import tcp_address
from callfs.config.schema import Config
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import is_directory

_SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")


def own_paths(config: Config) -> list[Path]:
    """Return the data directory, its subdirectories and the files of the metadata."""
    found = list(config.data_paths())
    if config.metadata_path is not None:
        found += [Path(f"{config.metadata_path}{suffix}") for suffix in _SQLITE_SUFFIXES]
    if (root := config.backend.localfs_root_path) is not None:
        with suppress(OSError):
            found += [path for path in root.iterdir() if is_directory(path)]
    return found


def check_directory(source: str, own: Iterable[Path]) -> set[Identity]:
    """
    Check that a local source neither contains nor is inside one of the given paths, which need not exist yet.

    :return: the identities of those paths.
    :raises UsageFailure: it does, possibly through a symlink or a bind mount.
    :raises callfs.runtime.disk_check.DiskNotMounted: it is a bare mount point.
    """
    require_disk(source)
    identities = set()
    around_source = _lineage(source)
    for path in own:
        around_path = _lineage(path)
        if around_source[0] in around_path or around_path[0] in around_source:
            raise UsageFailure(
                f"cannot import {source}, because it overlaps {path}, which belongs to the node; "
                "import a directory outside it"
            )
        if isinstance(around_path[0], tuple):
            identities.add(around_path[0])
    return identities


def _lineage(path: str | Path) -> list[Identity | Path]:
    """Return a path and its ancestors, each as its identity if it exists."""
    resolved = Path(os.path.realpath(path))
    lineage: list[Identity | Path] = []
    for each in (resolved, *resolved.parents):
        try:
            status = each.stat()
        except OSError:
            lineage.append(each)
        else:
            lineage.append((status.st_dev, status.st_ino))
    return lineage


def check_server(config: Config, url: str, path: str, destination: str) -> None:
    """
    Check that a directory is not imported from this node into itself.

    :param url: the address of a CallFS or S3 server.
    :param path: the path that the source has if that server is this node.
    """
    if paths.is_within(destination, path) and _is_own_address(config, url):
        raise UsageFailure(f"cannot import {path} into itself: {url} is this node")


def _is_own_address(config: Config, url: str) -> bool:
    parts = urlsplit(url)
    if parts.netloc == urlsplit(config.external_url).netloc:
        return True
    port = parts.port or (443 if parts.scheme == "https" else 80)
    listeners = [tcp_address(each) for each in (config.server.listen_addr, config.s3.listen_addr) if each]
    hosts = {each.host for each in listeners if each is not None and each.port == port}
    if not hosts:
        return False
    with suppress(OSError):
        for family, kind, _, _, address in socket.getaddrinfo(parts.hostname, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)  # only an address of this machine can be bound
                if hosts & {"", "0.0.0.0", "::", address[0], parts.hostname}:  # noqa: S104 - nothing listens here
                    return True
    return False
