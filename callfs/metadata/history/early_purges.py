"""The totals of recent early purges, for the status. Their transactions update them, so no purge is missed."""

import msgspec

from callfs.metadata.history.policy import SECOND
from callfs.metadata.records import RecordKind

REPORT_PERIOD = 3 * 86_400 * SECOND
"""How long a purge is reported. The totals start over after this long without one."""

BURST = "burst"
"""The name for the surplus versions of bursts, whatever the shortage."""
CHILD_QUOTA = "child_quota"
"""The name for history beyond the quota of the subdirectory that it came from."""
LOST = "lost"
"""The name for content that was purged because it is lost. The other names are the shortages."""


class EarlyPurges(msgspec.Struct, frozen=True):
    """The files that were purged for one reason from ``first_at`` to ``last_at``."""

    first_at: int
    last_at: int = 0
    files: int = 0
    bytes: int = 0


EARLY_PURGES = RecordKind("job/purged", EarlyPurges)
"""They are named by the reason."""
