"""
Gives a worker the certificates and host keys that the main process has loaded.

A worker can start months later. By then the files may be unreadable, half replaced, or replaced with ones that are
meant for the next reload or restart.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from callfs.backends.peer.tls import read_certificates
from callfs.config.schema import Config
from callfs.daemon.tls.server_tls import Credentials
from callfs.errors import StartupError
from callfs.runtime.shared_memory import shared_memory

_HOST_KEYS = -1


class KeyFiles:
    """
    The main process's copy of the files. Create it when that process loads them, which also validates them.

    :ivar content: the content of each file, by path.
    """

    def __init__(self, config: Config) -> None:
        self.content: dict[Path, bytes] = {}
        self._groups: dict[int, list[bytes]] = {}
        for group, paths in (*_reloadable(config).items(), (_HOST_KEYS, config.sftp.host_key_files)):
            with suppress(OSError):
                self._groups[group] = _read(paths)
                self.content |= zip(paths, self._groups[group], strict=True)

    def reload(self, config: Config) -> None:
        """Copy the files that a reload applies. Like the main process, keep the old content of unusable ones."""
        for group, paths in _reloadable(config).items():
            with suppress(OSError, StartupError):
                if len(paths) == 1:
                    read_certificates(paths[0])
                else:
                    Credentials(paths[0], paths[1], ())
                self._groups[group] = _read(paths)
            if group in self._groups:  # the paths can be new even if their files are unusable
                self.content |= zip(paths, self._groups[group], strict=True)


def _reloadable(config: Config) -> dict[int, Sequence[Path]]:
    """Return the files that are loaded together, by a fixed number: a certificate and its key, or a list of CAs."""
    server, raft = config.server, config.raft
    groups = (
        (server.cert_file, server.key_file),
        (raft.tls_cert_file, raft.tls_key_file),
        (config.backend.internal_proxy_ca_file,),
    )
    return {
        number: paths
        for number, group in enumerate(groups)
        if len(paths := [path for path in group if path is not None]) == len(group)
    }


def _read(paths: Sequence[Path]) -> list[bytes]:
    return [path.read_bytes() for path in paths]


@contextmanager
def with_key_files(config: Config, content: Mapping[Path, bytes]) -> Iterator[Config]:
    """In a worker, yield a configuration that names copies in memory. They exist until the end of the block."""
    with ExitStack() as stack:
        copies: dict[Path | None, Path] = {}
        for path, data in content.items():
            descriptor = shared_memory("callfs-key-file", len(data))
            stack.callback(os.close, descriptor)
            os.pwrite(descriptor, data, 0)
            copies[path] = Path(f"/proc/self/fd/{descriptor}")

        def copy(path: Path | None) -> Path | None:
            return copies.get(path, path)

        server, raft, backend, sftp = config.server, config.raft, config.backend, config.sftp
        yield replace(
            config,
            server=replace(server, cert_file=copy(server.cert_file), key_file=copy(server.key_file)),
            raft=replace(raft, tls_cert_file=copy(raft.tls_cert_file), tls_key_file=copy(raft.tls_key_file)),
            backend=replace(backend, internal_proxy_ca_file=copy(backend.internal_proxy_ca_file)),
            sftp=replace(sftp, host_key_files=tuple(copies.get(path, path) for path in sftp.host_key_files)),
        )
