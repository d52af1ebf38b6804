"""What is logged during a test."""

from typing import Any

from twisted.logger import globalLogPublisher
from twisted.trial.unittest import TestCase


class Log:
    """Keeps the events of this process until the test ends."""

    def __init__(self, case: TestCase) -> None:
        self.events: list[dict[str, Any]] = []
        observer: Any = self.events.append
        globalLogPublisher.addObserver(observer)
        case.addCleanup(globalLogPublisher.removeObserver, observer)

    def named(self, event: str) -> list[dict[str, Any]]:
        """The events of this name."""
        return [found for found in self.events if found.get("event") == event]
