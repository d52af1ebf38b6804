"""The records that outlive purged links, so that their visitors learn why they have ended."""

import msgspec

from callfs.metadata.records import RecordKind

ENDED_LINK_RETENTION_SECONDS = 30 * 86_400


class EndedLink(msgspec.Struct, frozen=True, array_like=True):
    """When a link ended, and whether it was used up or expired. It names neither the target nor the creator."""

    at: int
    is_used: bool


ENDED_LINKS = RecordKind("job/ended-link", EndedLink)
"""By the hash of the token, in hexadecimal."""
