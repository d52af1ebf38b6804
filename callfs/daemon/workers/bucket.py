"""
Sharing of the bucket's state among a node's processes: whether it is verified and whether it is available.

Only the main process verifies the bucket's ownership and runs the replications that wait for S3. It notifies the
workers when the bucket may be used and when S3 becomes unavailable. The first process to reach S3 again notifies
the main process.
"""

from collections.abc import Callable
from functools import partial

from callfs.daemon.storage import SharedBucket

VERIFIED = b"recognised"
UNAVAILABLE = b"away"


def publish_bucket_events(bucket: SharedBucket, notify: Callable[[bytes], None]) -> None:
    """Forward all future changes of the bucket's state to the workers through ``notify``."""
    bucket.gate.on_opened = partial(notify, VERIFIED)
    bucket.bucket.client.on_unavailable = partial(notify, UNAVAILABLE)


def initial_bucket_events(bucket: SharedBucket | None) -> list[bytes]:
    """Return the events that bring a newly started worker up to date."""
    if bucket is None:
        return []
    known = {VERIFIED: bucket.gate.is_open, UNAVAILABLE: bucket.bucket.client.is_unavailable}
    return [event for event, applies in known.items() if applies]


def apply_bucket_event(bucket: SharedBucket | None, event: bytes) -> None:
    """Apply an event from the main process to a worker's bucket."""
    if bucket is None:
        return
    if event == VERIFIED:
        bucket.gate.open_gate()
    else:
        bucket.bucket.client.mark_unavailable()
