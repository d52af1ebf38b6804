"""An upgrade that takes long says now and then how far it is."""

from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher

from callfs.metadata.upgrade_progress import UpgradeProgress


def test_now_and_then() -> None:
    """Every few seconds one line, with what is done by then."""
    events: list[dict[str, object]] = []
    clock = Clock()
    progress = UpgradeProgress(clock.seconds)
    globalLogPublisher.addObserver(events.append)
    try:
        for done in range(25):
            progress.report(done, 25)
            clock.advance(1)
    finally:
        globalLogPublisher.removeObserver(events.append)
    assert [(event["event"], event["done"], event["total"]) for event in events] == [
        ("metadata_upgrade_progress", 11, 25),
        ("metadata_upgrade_progress", 22, 25),
    ]
