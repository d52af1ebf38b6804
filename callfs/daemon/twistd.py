"""The node service for ``twistd``, under which a graceful stop has exit status 143."""

import os
import sys
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet import reactor
from twisted.logger import ILogObserver

from callfs.daemon.service import NodeService


class TwistdNode(NodeService):
    """A node service that replaces twistd's log with its own and reports failure in twistd's exit status."""

    pid_file: str | None = None

    def setServiceParent(self, parent: Any) -> None:
        """Register the log observer with the application. twistd calls this before it looks for an observer."""
        if hasattr(parent, "setComponent"):
            parent.setComponent(ILogObserver, self.observer)
        Service.setServiceParent(self, parent)

    def startService(self) -> None:
        """Start the node, and arrange for a failure to set the exit status."""
        reactor.addSystemEventTrigger("after", "shutdown", self._exit)
        super().startService()

    def _exit(self) -> None:
        if self.failed:
            # twistd always exits with 0 unless a signal killed it, but a supervisor needs to see the failure.
            sys.stdout.flush()
            if self.pid_file:
                # twistd would only remove the file later. A stale one blocks the next start if PIDs are reused.
                Path(self.pid_file).unlink(missing_ok=True)
            os._exit(self.failure_status)
