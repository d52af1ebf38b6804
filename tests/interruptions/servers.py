"""The servers behind the proxy. Each has a port and a directory, and gives the oracle access to its files."""

import secrets
from contextlib import closing

from callfs.client import Client


class CallFS:
    """
    One port of a daemon, and a new share. The clients sign in as Alice, and the oracle reads as Bob.

    :ivar key: Alice's API key.
    """

    user = "alice"

    def __init__(self, daemon, port):
        self.daemon, self.port = daemon, port
        self.key = daemon.keys[self.user]
        self.directory = f"/share-{secrets.token_hex(4)}"
        with Client(daemon.origin, daemon.keys["carol"]) as admin:
            admin.create_share(self.directory, {"user:alice": "write", "user:bob": "write"})

    def read(self, name):
        """Return a file's content, or ``None`` if it does not exist."""
        with closing(self.daemon.client("bob")) as bob:
            response = bob.get(f"{self.directory}/{name}")
        assert response.status in (200, 404), response
        return response.body if response.status == 200 else None

    def write(self, name, content):
        with closing(self.daemon.client(self.user)) as alice:
            alice.stored(f"{self.directory}/{name}", content)


class Reference:
    """
    Another server, such as OpenSSH or nginx.

    :param files: the local directory that clients reach as ``directory``.
    """

    def __init__(self, port, files, directory="", user="alice", key="unused"):
        self.port, self.files, self.directory = port, files, directory
        self.user, self.key = user, key

    def read(self, name):
        return read_if_exists(self.files / name)

    def write(self, name, content):
        (self.files / name).write_bytes(content)


def read_if_exists(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
