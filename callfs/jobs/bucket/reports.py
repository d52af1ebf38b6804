"""The report in which a node tells its peers how it uses the bucket."""

from collections.abc import Sequence
from typing import Protocol

import msgspec

from callfs.model import Instance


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

    async def peers(self) -> list[Instance]:
        """Return the other nodes that have a recent heartbeat."""

    async def of_peers(self, probe: str = "", peers: Sequence[Instance] = ()) -> list[BucketReport]:
        """Return the reports of some peers, or by default of all. A silent node has none."""
