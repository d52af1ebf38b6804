"""The server's host keys, from files or from the metadata store."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from twisted.conch.ssh.keys import Key

from callfs.errors import StartupError
from callfs.runtime.deferreds import Mutex
from callfs.runtime.threads import JobRunner

_RSA_BITS = 3072
_MIN_RSA_BITS = 2048
_MAX_FILE_BYTES = 64 * 1024
_TYPES = (ed25519.Ed25519PrivateKey, ec.EllipticCurvePrivateKey, rsa.RSAPrivateKey)


def generate() -> list[bytes]:
    """Return a new private key of each type, in OpenSSH's format. Older devices support only ECDSA or RSA."""
    keys = (
        ed25519.Ed25519PrivateKey.generate(),
        ec.generate_private_key(ec.SECP256R1()),
        rsa.generate_private_key(65537, _RSA_BITS),
    )
    form = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    return [key.private_bytes(*form) for key in keys]


def _parse(content: bytes) -> Key:
    is_openssh = b"OPENSSH PRIVATE KEY" in content
    key = (serialization.load_ssh_private_key if is_openssh else serialization.load_pem_private_key)(content, None)
    if not isinstance(key, _TYPES) or (isinstance(key, rsa.RSAPrivateKey) and key.key_size < _MIN_RSA_BITS):
        raise ValueError("unsupported key")
    return Key(key)


def _by_algorithm(keys: Iterable[Key]) -> dict[bytes, Key]:
    return {name: key for key in keys for name in key.supportedSignatureAlgorithms()}


def read_files(paths: Sequence[Path]) -> dict[bytes, Key]:
    """Return the private key for each signature algorithm, or raise :class:`StartupError`."""
    keys: dict[bytes, Key] = {}
    for path in paths:
        problem = f"{path} in sftp.host_key_files"
        try:
            with path.open("rb") as file:
                found = _by_algorithm([_parse(file.read(_MAX_FILE_BYTES))])
        except OSError as error:
            raise StartupError(f"{problem} can't be read: {error.strerror}") from error
        except ValueError, TypeError, AttributeError, UnsupportedAlgorithm:
            raise StartupError(
                f"{problem} must be a private Ed25519, ECDSA or RSA key (at least {_MIN_RSA_BITS} bits) without a "
                "passphrase; create one with: ssh-keygen -t ed25519 -N '' -f FILE"
            ) from None
        if not keys.keys().isdisjoint(found):
            raise StartupError(f"{problem} has the same type as an earlier key; list one key of each type")
        keys |= found
    return keys


class HostKeys:
    """
    The host keys of a process.

    :param files: ``sftp.host_key_files``. If there are none, the stored keys are read on first use.
    :param stored: see :func:`callfs.fs.host_keys.stored_host_keys`.
    :raises StartupError: a file is unusable.
    """

    def __init__(
        self,
        files: Sequence[Path],
        stored: Callable[[Callable[[], list[bytes]]], Awaitable[list[bytes]]],
        jobs: JobRunner,
    ) -> None:
        self._keys = read_files(files)
        self._stored = stored
        self._jobs = jobs
        self._loading = Mutex()

    async def by_algorithm(self) -> dict[bytes, Key]:
        """Return the private key for each signature algorithm, or raise an error of the metadata store."""
        async with self._loading:
            if not self._keys:
                stored = await self._stored(generate)
                self._keys = await self._jobs.run(lambda: _by_algorithm(map(_parse, stored)))
        return self._keys

    async def public_keys(self) -> list[str]:
        """Return the public keys, in the form that ``known_hosts`` has after the host name."""
        keys = (await self.by_algorithm()).values()
        return list(dict.fromkeys(key.public().toString("openssh").decode() for key in keys))
