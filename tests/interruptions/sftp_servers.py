"""CallFS and OpenSSH as SFTP servers. Both add ``identity``, the user's private key file, and ``host_keys``."""

from contextlib import closing

from callfs.client import Client
from tests.interruptions.servers import CallFS, Reference
from tests.support.sftp import sftp_address
from tests.support.sshd import new_key, public_key


class SftpCallFS(CallFS):
    """A daemon's SFTP port, with a new SSH key of the given level in ``directory``."""

    def __init__(self, daemon, directory, level="write"):
        super().__init__(daemon, sftp_address(daemon)[1])
        self.identity = new_key(directory / "identity")
        with Client(daemon.origin, self.key) as alice:
            alice.create_key(level=level, ssh_public_key=public_key(self.identity))
        with closing(daemon.client()) as client:
            self.host_keys = client.request("GET", "/v1/endpoints").json()["sftp"]["host_keys"]


class OpenSSH(Reference):
    """A running sshd."""

    def __init__(self, sshd):
        super().__init__(sshd.port, sshd.files, str(sshd.files), sshd.user)
        self.identity, self.host_keys = sshd.identity, [sshd.host_key]
