"""
Counts the uses of a file link by the bytes that it has delivered.

A completed response is known to have arrived. Of an interrupted one, the server only knows how much it sent, which
for a small file can be everything although nothing arrived. A use counts in any of these cases:

- The completed responses add up to the file's size.
- A completed response ends at the end of the file, and adds up to the file's size with the other completed
  responses and the interrupted ones that would also have ended there. This is a resumed download.
- The interrupted responses add up to :data:`MAX_INTERRUPTED_SIZES` times the file's size.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from callfs.model import Claim, Delivery, Link, LinkTerms

MAX_INTERRUPTED_SIZES = 20
"""This is generous, because each interruption of a legitimate download also counts the data in network buffers."""


def count_use(link: Link, at: int) -> Link:
    """Return the link with one use less."""
    terms = link.terms
    if terms.uses + 1 < terms.max_uses:
        return link.with_terms(replace(terms, uses=terms.uses + 1))
    return replace(link.with_terms(replace(terms, uses=0, delivered=0, resumable=0, interrupted=0)), used_at=at)


def count_bytes(link: Link, delivery: Delivery, completed: bool, at: int) -> Link:
    """Return the link after a response has ended."""
    if link.used_at is not None:
        return link
    terms, size = link.terms, delivery.size
    if completed:
        delivered = terms.delivered + delivery.length
        if delivered + (terms.resumable if delivery.has_last_byte else 0) < size:
            return link.with_terms(replace(terms, delivered=delivered))
        # The upper limit matters only if the file has been replaced by a smaller one.
        terms = replace(terms, delivered=max(0, min(delivered - size, size - 1)), resumable=0, interrupted=0)
    else:
        resumable = terms.resumable + (delivery.sent if delivery.has_last_byte else 0)
        interrupted = terms.interrupted + delivery.sent
        if interrupted < MAX_INTERRUPTED_SIZES * max(size, 1):
            return link.with_terms(replace(terms, resumable=resumable, interrupted=interrupted))
        terms = replace(terms, resumable=0, interrupted=0)
    return count_use(link.with_terms(terms), at)


def is_overbooked(terms: LinkTerms, claims: Iterable[Claim], size: int) -> bool:
    """Return whether claims reserve more than the remaining uses. The parts of one download fit into one use."""
    whole = max(size, 1)
    lengths = (each.delivery.length if isinstance(each.delivery, Delivery) else whole for each in claims)
    return sum(min(length, whole) or whole for length in lengths) > (terms.max_uses - terms.uses) * whole
