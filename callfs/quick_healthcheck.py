"""
A shortcut for repeated runs of ``callfs healthcheck``, which spends nearly all its time on imports.

A successful check leaves a *note* in the temporary directory, with the node's address and a digest of everything
that determined it: the arguments, the environment and the configuration's files. While the digest is unchanged, the
configuration is still valid, and one request is enough. The shortcut reports only success. In any other case the
full check runs and explains the result.

Keep the imports of this module cheap. ``typing``, ``pathlib`` and ``json`` each add about a tenth.
"""

import hashlib
import os
import socket
import stat
import sys

from callfs import __version__

LOCAL_SERVER_NAME = "local.callfs.invalid"
"""The TLS server name for which a node with automatic HTTPS presents ``Config.local_cert_file``."""

_TIMEOUT_SECONDS = 0.5
"""A slower node is left to the full check, whose timeout this delays."""
_MAX_BYTES = 64 * 1024
_READY = b'{"status":"ready","parts":{'


def _note_path() -> str:
    invocation = hashlib.sha256(ascii((sys.argv[1:], os.getcwd())).encode()).hexdigest()[:16]
    directory = os.environ.get("TMPDIR") or "/tmp"  # noqa: S108  # nosec B108  # the note's owner is checked
    return os.path.join(directory, f"callfs-healthcheck-{os.geteuid()}-{invocation}")


def digest_of(files: list[str]) -> str:
    """
    Return a digest of this invocation and of some files, which need not exist.

    :raises OSError: a file is unreadable, or is not a regular file.
    """
    environment = sorted(each for each in os.environ.items() if each[0].startswith("CALLFS_"))
    inputs: list[object] = [__version__, sys.argv[1:], os.getcwd(), environment]
    for path in filter(os.path.lexists, files):
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise OSError(f"{path} is not a regular file")
        with open(path, "rb") as file:
            inputs += path, hashlib.file_digest(file, "sha256").digest()
    return hashlib.sha256(ascii(inputs).encode()).hexdigest()


def leave_note(digest: str, host: str, port: int, cert_file: str, files: list[str]) -> None:
    """
    Record a valid configuration.

    :param digest: the result of :func:`digest_of` from before the configuration was validated.
    :param cert_file: the certificate to trust, or empty for plain HTTP.
    :raises OSError: there is already a note, or the directory is not writable.
    """
    with open(os.open(_note_path(), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(os.fsencode("\0".join((digest, host, str(port), cert_file, *files))))


def is_ready() -> bool:
    """Return true if a valid note leads to a node that is ready. Otherwise delete the note."""
    try:
        path = _note_path()
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():  # anyone can create a file in that directory
                return False
            if _follow(os.fsdecode(file.read())):
                return True
        os.unlink(path)
    except OSError:
        pass
    return False


def _follow(note: str) -> bool:
    try:
        digest, host, port, cert_file, *files = note.split("\0")
        if digest != digest_of(files):
            return False
        head, _, body = _request(host, int(port), cert_file).partition(b"\r\n\r\n")
    except OSError, ValueError:
        return False
    return head.startswith(b"HTTP/1.1 200 ") and body.startswith(_READY)


def _request(host: str, port: int, cert_file: str) -> bytes:
    # A host name as bytes avoids the import of the IDNA codec.
    connection = socket.create_connection((host.encode("ascii"), port), _TIMEOUT_SECONDS)  # type: ignore[arg-type]
    if cert_file:
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(cert_file)
        connection = context.wrap_socket(connection, server_hostname=LOCAL_SERVER_NAME.encode())
    authority = f"[{host.partition('%')[0]}]:{port}" if ":" in host else f"{host}:{port}"
    with connection, connection.makefile("rb") as response:
        connection.sendall(f"GET /health/ready HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n".encode())
        return response.read(_MAX_BYTES)
