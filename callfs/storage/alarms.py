"""Alarms: problems that a background job has observed, such as a safety brake that stopped it."""

from collections.abc import Callable

from msgspec.structs import replace

from callfs.storage.finding_codes import Subject
from callfs.storage.findings import Finding


class Alarms:
    """
    The active alarms of a node's main process. They are part of the node's findings until they are cleared.

    :ivar unchecked: by name, the subject of each alarm whose slow check has had no result since the start. Its
        absence from ``active`` proves nothing.
    """

    def __init__(self) -> None:
        self.active: dict[str, Finding] = {}
        self.unchecked: dict[str, Subject] = {}
        self.on_change: Callable[[], None] = lambda: None

    def findings(self) -> list[Finding]:
        """Return the active alarms, each with its name."""
        return [replace(finding, alarm=name) for name, finding in self.active.items()]

    def expect(self, name: str, subject: Subject) -> None:
        """Mark an alarm as unchecked until the next :meth:`set`."""
        self.unchecked[name] = subject

    def set(self, name: str, finding: Finding | None) -> None:
        """
        Raise or update an alarm, or clear it if ``finding`` is ``None``.

        :param name: a stable identifier, which is also a metric label.
        """
        self.unchecked.pop(name, None)
        if finding is None:
            self.active.pop(name, None)
        else:
            self.active[name] = finding
        self.on_change()
