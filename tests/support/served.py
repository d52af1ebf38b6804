"""A node that ``callfs serve`` starts with a root user."""

import sys

from tests.support.daemon import Daemon, callfs
from tests.support.forking import begin, child_environment
from tests.support.s3_api import s3_settings

PASSWORD = "[a,root-password:0123]"
"""A password that would be a list in other settings."""


class Served(Daemon):
    """
    The command ``callfs serve``, on free ports. ``keys`` has the root password under ``app``.

    :ivar directory: the command's ``DIR``, which does not exist at first.
    :ivar options: the command's options.
    """

    def __init__(self, folder, *options):
        super().__init__(folder, s3_settings())
        self.directory, self.options = folder / "storage", options
        self.keys = {"app": PASSWORD}
        self.environment = {
            "CALLFS_ROOT_USER": "app",
            "CALLFS_ROOT_PASSWORD": PASSWORD,
            "CALLFS_SERVER__LISTEN_ADDR": f"{self.host}:{self.port}",
            "CALLFS_SERVER__WORKERS": "1",
            "CALLFS_SERVER__MIN_FREE_BYTES": "0",
            "CALLFS_S3__LISTEN_ADDR": self.settings["s3"]["listen_addr"],
            "CALLFS_METRICS__LISTEN_ADDR": "",
        }

    def launch(self, *, launcher=None):
        """Start the command. The log holds only the output of this start."""
        command = [*(launcher or (sys.executable, "-m", "callfs")), "serve", str(self.directory), *self.options]
        with self.log_path.open("wb") as log:
            environment = child_environment(self.environment)
            self.process = begin(command, stdout=log.fileno(), stderr=log.fileno(), environment=environment)
        return self

    def repeat(self, *options):
        """Kill the node, and start it with these options."""
        self.kill()
        self.options = options
        return self.start()

    def command(self, *arguments):
        """Run another command with the node's environment, as ``docker exec`` would."""
        return callfs(*arguments, environment=self.environment, folder=self.directory)
