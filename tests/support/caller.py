"""A user who acts through both HTTP and SFTP."""

import errno
import io
import json

import paramiko
from paramiko.sftp import CMD_OPEN, SFTP_FLAG_CREATE, SFTP_FLAG_TRUNC, SFTP_FLAG_WRITE

from tests.support.http import Answer, Client
from tests.support.sftp import Sftp, sftp_address
from tests.support.ssh_keys import private_text

REPLACE = SFTP_FLAG_WRITE | SFTP_FLAG_CREATE | SFTP_FLAG_TRUNC
"""The flags with which clients upload a file."""

_STATUS = {errno.EACCES: 403, errno.ENOENT: 404, None: 409}
"""The HTTP status for each failure that SFTP version 3 can tell apart."""


class Caller(Client):
    """
    An HTTP client with an SFTP session, which starts on first use and ends with :meth:`close`.

    :param user: ``None`` for a caller without credentials.
    :param key: an API key other than the user's key in the daemon's configuration.
    :ivar ssh_key: the private key with which the session signs in, or ``None`` to use the API key as the password.
    :ivar ssh_software: the SSH implementation that the session announces, or ``None`` for paramiko.
    """

    def __init__(self, daemon, user, key=None):
        key = key or (user and daemon.keys[user])
        super().__init__(daemon.address, key, tls=daemon.trust(), version=daemon.http_version)
        self.daemon, self.user = daemon, user
        self.ssh_key = self.ssh_software = self._session = None

    @property
    def sftp(self):
        if self._session is None:
            credential = self.ssh_key or self.key or ""
            self._session = Sftp.connect(
                sftp_address(self.daemon), self.user or "alice", credential, self.ssh_software
            )
        return self._session

    def try_sftp(self, action):
        """Call a function with the session. Return its result or the server's refusal as an HTTP response."""
        try:
            status, result = 200, action(self.sftp)
        except paramiko.AuthenticationException:
            status, result = 401, ""
        except OSError as error:
            if not self.sftp.transport.is_active() or isinstance(error, TimeoutError) or "internal" in str(error):
                raise
            status, result = _STATUS[error.errno], error.args[-1]
        return Answer("", status, "", (), result if isinstance(result, bytes) else str(result).encode())

    def end_session(self):
        """Drop the SFTP connection."""
        session, self._session = self._session, None
        if session is not None:
            session.close()

    def close(self):
        self.end_session()
        super().close()


def register_ssh_key(client, **limits):
    """Register a new SSH key for a client's user. Return the private key and the key's ID."""
    key = paramiko.Ed25519Key.from_private_key(io.StringIO(private_text()))
    order = {"ssh_public_key": f"{key.get_name()} {key.get_base64()}", **limits}
    answer = client.request("POST", "/v1/keys", json.dumps(order).encode())
    assert answer.status == 201, answer.body
    return key, answer.json()["id"]


def attributes(**fields):
    """Return the attributes of an SFTP request, with fields such as ``st_mode``."""
    result = paramiko.SFTPAttributes()
    vars(result).update(fields)
    return result


def open_file(session, path, flags=REPLACE, **fields):
    """Open a file for writing with any flags and :func:`attributes`, which paramiko's ``open`` cannot send."""
    handle = session._request(CMD_OPEN, path, flags, attributes(**fields))[1].get_binary()
    return paramiko.SFTPFile(session, handle, "wb", 0)


def write_file(session, path, content, flags=REPLACE, **fields):
    """Write a file that is opened as in :func:`open_file`."""
    file = open_file(session, path, flags, **fields)
    file.write(content)
    session.close_file(file)
