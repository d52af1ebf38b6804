"""
A minimal SFTP server of stock Conch classes: ``python -m benchmarks.conch_server PORT HOST_KEY USER PUBLIC_KEY``.

It discards written data and serves zeros, so it shows the cost of Conch alone. It keeps only each file's size.
"""

import socket
import stat
import sys
from pathlib import Path
from typing import Any

from twisted.conch.avatar import ConchUser
from twisted.conch.checkers import InMemorySSHKeyDB, SSHPublicKeyChecker
from twisted.conch.interfaces import IConchUser, ISFTPServer
from twisted.conch.ssh.factory import SSHFactory
from twisted.conch.ssh.filetransfer import FX_NO_SUCH_FILE, FXF_WRITE, FileTransferServer, SFTPError
from twisted.conch.ssh.keys import Key
from twisted.conch.ssh.session import SSHSession
from twisted.cred.portal import Portal
from twisted.internet import reactor
from zope.interface import directlyProvides


class _File:
    """The part of ``ISFTPFile`` that a transfer needs."""

    size = 0

    def writeChunk(self, offset: int, data: bytes) -> None:
        self.size += len(data)

    def readChunk(self, offset: int, length: int) -> bytes:
        return bytes(max(0, min(length, self.size - offset)))

    def getAttrs(self) -> dict[str, int]:
        return {"size": self.size, "permissions": stat.S_IFREG | 0o644}

    def close(self) -> None:
        pass


class _User(ConchUser):
    """An avatar with the part of ``ISFTPServer`` that a transfer needs."""

    def __init__(self) -> None:
        super().__init__()
        directlyProvides(self, ISFTPServer)
        self.channelLookup[b"session"] = SSHSession
        self.subsystemLookup[b"sftp"] = FileTransferServer
        self._files: dict[bytes, _File] = {}

    def gotVersion(self, version: int, extensions: object) -> dict[bytes, bytes]:
        return {}

    def realPath(self, path: bytes) -> bytes:
        return b"/" if path == b"." else path

    def openFile(self, path: bytes, flags: int, attributes: object) -> _File:
        if flags & FXF_WRITE:
            self._files[path] = _File()
        return self._find(path)

    def getAttrs(self, path: bytes, follow_links: bool) -> dict[str, int]:
        return self._find(path).getAttrs()

    def removeFile(self, path: bytes) -> None:
        del self._files[path]

    def _find(self, path: bytes) -> _File:
        if path not in self._files:
            raise SFTPError(FX_NO_SUCH_FILE, "no such file")
        return self._files[path]


class _Realm:
    def requestAvatar(self, *_arguments: object) -> tuple[Any, ...]:
        return IConchUser, _User(), lambda: None


def main(port: str, host_key: str, user: str, public_key: str) -> None:
    """Serve one user on loopback until the process is terminated."""
    key = Key.fromString(Path(host_key).read_bytes())
    users = InMemorySSHKeyDB({user.encode(): [Key.fromString(Path(public_key).read_bytes())]})
    factory = SSHFactory()
    factory.publicKeys, factory.privateKeys = {key.sshType(): key.public()}, {key.sshType(): key}
    factory.portal = Portal(_Realm(), [SSHPublicKeyChecker(users)])
    # Connections inherit this option. Without it, the baseline would wait for delayed acknowledgments.
    listener = reactor.listenTCP(int(port), factory, interface="127.0.0.1")
    listener.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
