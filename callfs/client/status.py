"""The health of the server and its nodes."""

from typing import Any
from urllib.parse import quote

from callfs.client.base import BaseClient
from callfs.client.connections import Request


class StatusMethods(BaseClient):
    """The methods of :class:`callfs.client.Client` that report the server's health, for administrators."""

    def status(self) -> dict[str, Any]:
        """Check whether the data is safe, and return the body of ``GET /v1/status``."""
        return dict(self._json(Request(method="GET", target="/v1/status")))

    def nodes(self) -> list[dict[str, Any]]:
        """Probe the nodes, and return them as ``GET /v1/nodes`` does."""
        return list(self._json(Request(method="GET", target="/v1/nodes"))["nodes"])

    def test_notification(self) -> list[dict[str, Any]]:
        """Make the server try its notification and heartbeat URLs. Return each ``receiver`` with its ``error``."""
        return list(self._json(Request(method="POST", target="/v1/status/test-notification"))["attempts"])

    def acknowledge_alarm(self, alarm: str) -> None:
        """End an alarm about a past event, such as ``corruption``, until the next such event."""
        self._execute(Request(method="DELETE", target=f"/v1/status/alarms/{quote(alarm, safe='')}"))
