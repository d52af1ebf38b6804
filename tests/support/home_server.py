"""
A test machine in the state that the home guide leaves, which most other guides assume.

It has HTTPS on port 443, restricted users, versions and a nightly backup. The family has been
added, and Alice has accepted her invitation. The certificate is self-signed, and the machine's programs trust it.
"""

import json
import re
import shutil
import ssl

from tests.support.machine import Machine
from tests.support.manual import block
from tests.support.namespaces import RoutedClient

URL = "https://files.example.org"
PASSWORD = "correct horse battery"
BACKUPS = "/mnt/backup/callfs"

_CERTIFICATE = "/etc/callfs/self-signed.crt"
_TRUST = f"export {{SSL_CERT_FILE,CURL_CA_BUNDLE,AWS_CA_BUNDLE}}={_CERTIFICATE}"
_SETUP = f"""
mkdir -p /mnt/backup /mnt/usb
echo {PASSWORD} | callfs setup --yes --host files.example.org --certificate self-signed --password-file - \\
    --backup-dir {BACKUPS} --sharing explicit --recovery-file /mnt/usb/callfs.recovery
"""
_STATE = "/etc/callfs /etc/systemd/system/callfs* /run/*.enabled /var/lib/callfs /mnt/backup /mnt/usb ~"
_AS_ALICE = "export XDG_CONFIG_HOME=~/.alice"


class HomeServer(Machine):
    """A machine that runs ``callfs setup``, or starts from the saved result of another one's."""

    base = URL

    def set_up(self, archive):
        """Run the setup, invite Alice, and save the stopped server's files in an archive."""
        self.install().run(_SETUP + _TRUST)
        token = re.search(r"token=(\S+)", self.run(block("home-server", "user invite")))[1]
        body = json.dumps({"token": token, "password": PASSWORD})
        self.run(f"curl -fsS -d '{body}' {URL}/v1/login/invitation/accept")
        self.run(f"{_AS_ALICE}; callfs login {URL} --user alice", typed=PASSWORD)
        self.run("callfs key create --level manage > ~/.alice/key")
        self.run(f"systemctl stop callfs; tar --xattrs -cPf /run/state.tar {_STATE}")
        shutil.copy(self.path("/run/state.tar"), archive.with_suffix(".part")).rename(archive)

    def start_from(self, archive):
        """Start the server that :meth:`set_up` has saved. The shell is logged in as the administrator."""
        shutil.copy(archive, self.path("/run/state.tar"))
        self.run("apt-get install ./callfs_*.deb; tar --xattrs -xPf /run/state.tar; systemctl start callfs")
        self.run(_TRUST)
        return self.as_administrator()

    def as_administrator(self):
        """Use the administrator's login and key from now on."""
        self.run("unset XDG_CONFIG_HOME")
        self.use_key(self.administrator_key)
        return self

    def as_member(self):
        """Use Alice's login and key from now on."""
        self.run(_AS_ALICE)
        self.use_key(self.read(".alice/key").strip())
        return self

    def client(self, key=None):
        """See :meth:`Machine.client`."""
        tls = ssl.create_default_context(cadata=self.read(_CERTIFICATE))
        tls.check_hostname = False  # only the machine resolves the name
        return RoutedClient(self.network, ("127.0.0.1", 443), key or self.key, tls=tls)
