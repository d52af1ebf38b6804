"""SFTP clients for a daemon on loopback: paramiko, which needs no other program, and the options of OpenSSH."""

import socket
from contextlib import closing, contextmanager

import paramiko
from paramiko.sftp import CMD_EXTENDED

from tests.support.ports import free_port


def sftp_settings(host="127.0.0.1"):
    """Return the configuration that enables SFTP on a free port."""
    return {"sftp": {"listen_addr": f"{host}:{free_port(host)}"}}


def sftp_address(daemon):
    host, _, port = daemon.settings["sftp"]["listen_addr"].rpartition(":")
    return host, int(port)


def start_transport(address, software=None, **options):
    """Return an SSH connection that has exchanged keys but has not signed in."""
    connection = socket.create_connection(address, timeout=30)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    transport = paramiko.Transport(connection, **options)
    if software is not None:
        transport.local_version = f"SSH-2.0-{software}"
    try:
        transport.start_client(timeout=30)
    except BaseException:
        transport.close()
        raise
    return transport


class Sftp(paramiko.SFTPClient):
    """A session that owns its connection."""

    @classmethod
    def connect(cls, address, user, credential, software=None):
        """:param credential: an API key, or a private key of paramiko."""
        transport = start_transport(address, software)
        try:
            (transport.auth_password if isinstance(credential, str) else transport.auth_publickey)(user, credential)
            client = cls.from_transport(transport)
        except BaseException:
            transport.close()
            raise
        client.get_channel().settimeout(60)
        return client

    @property
    def transport(self):
        return self.get_channel().get_transport()

    def close(self):
        """Drop the connection, without closing the files that are open."""
        self.transport.close()

    @contextmanager
    def opened(self, path, mode):
        """Like ``open``, but unbuffered, and an error in closing the file is raised."""
        file = self.open(path, mode, bufsize=0)
        yield file
        self.close_file(file)

    def close_file(self, file):
        """Close a file. Its own ``close`` would hide the server's error."""
        file.flush()
        file._closed = True
        self._request(paramiko.sftp.CMD_CLOSE, file.handle)

    def write_file(self, path, content, mode="wb"):
        with self.opened(path, mode) as file:
            file.write(content)

    def read_file(self, path):
        with self.opened(path, "rb") as file:
            return file.read()

    def extended(self, name, *arguments):
        """Send a request of one of OpenSSH's extensions, and return the reply's message."""
        return self._request(CMD_EXTENDED, f"{name}@openssh.com", *arguments)[1]

    def fsync(self, file):
        self.extended("fsync", file.handle)


def connect(daemon, user="alice", credential=None):
    """Sign in to a daemon, by default with the user's API key from its configuration."""
    return Sftp.connect(sftp_address(daemon), user, credential or daemon.keys[user])


def openssh_options(daemon, directory, identity):
    """Return the options with which ``sftp``, ``scp``, ``ssh`` and ``sshfs`` trust the daemon and use one key."""
    with closing(daemon.client()) as client:
        keys = client.request("GET", "/v1/endpoints").json()["sftp"]["host_keys"]
    return trusting_options(sftp_address(daemon), keys, directory, identity)


def trusting_options(address, keys, directory, identity):
    """Like :func:`openssh_options`, for any server with the given public host keys."""
    host, port = address
    known_hosts = directory / "known_hosts"
    known_hosts.write_text("".join(f"[{host}]:{port} {key}\n" for key in keys))
    options = {
        "Port": port,
        "IdentityFile": identity,
        "IdentitiesOnly": "yes",
        "IdentityAgent": "none",
        "BatchMode": "yes",
        "StrictHostKeyChecking": "yes",
        "UserKnownHostsFile": known_hosts,
    }
    return ["-F", "/dev/null", *(f"-o{name}={value}" for name, value in options.items())]
