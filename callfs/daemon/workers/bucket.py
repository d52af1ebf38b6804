"""
Sharing of the bucket's state among a node's processes: whether it is verified and whether it is available.

Only the main process verifies the bucket's ownership and runs the replications that wait for S3. It notifies the
workers when the bucket may be used and when S3 becomes unavailable. The first process to reach S3 again notifies
the main process.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from callfs.daemon.storage import SharedBucket

RECOGNISED = b"recognised"
AWAY = b"away"


def tell_of_bucket(bucket: SharedBucket, tell: Callable[[bytes], None]) -> None:
    """Forward all future changes of the bucket's state to the workers through ``notify``."""
    bucket.gate.on_opened = partial(tell, RECOGNISED)
    bucket.bucket.client.on_unavailable = partial(tell, AWAY)


def news_so_far(bucket: SharedBucket | None) -> list[bytes]:
    """Return the events that bring a newly started worker up to date."""
    if bucket is None:
        return []
    known = {RECOGNISED: bucket.gate.is_open, AWAY: bucket.bucket.client.is_unavailable}
    return [news for news, is_so in known.items() if is_so]


def hear_of_bucket(bucket: SharedBucket | None, news: bytes) -> None:
    """Apply an event from the main process to a worker's bucket."""
    if bucket is None:
        return
    if news == RECOGNISED:
        bucket.gate.open_gate()
    else:
        bucket.bucket.client.mark_unavailable()
