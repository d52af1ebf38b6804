"""The report in which a node tells its peers how it uses the bucket."""

from typing import Protocol

import msgspec


class BucketReport(msgspec.Struct, frozen=True):
    """
    One node's report.

    :param location: its bucket, prefix and endpoint, or an empty string if it has no bucket.
    :param sees_probe: whether the requested probe object is in its bucket, or ``None`` if it cannot tell.
    :param settings: the names of its settings that send new content to the bucket.
    :param spare_bytes: how much its disk can take before history is purged, or ``None`` without a usable disk.
    """

    instance_id: str
    location: str = ""
    sees_probe: bool | None = None
    settings: list[str] = []
    spare_bytes: int | None = None


class BucketReports(Protocol):
    """The source of the reports. ``probe`` is the token of a probe object to look for."""

    async def own(self, probe: str = "") -> BucketReport:
        """Return this node's report."""

    async def has_peers(self) -> bool:
        """Return whether another node has a recent heartbeat."""

    async def of_peers(self, probe: str = "") -> list[BucketReport]:
        """Return the reports of the other serving nodes. A silent node has none."""
