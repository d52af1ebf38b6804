"""
Counts the uses of a file link by the bytes that it has delivered.

A completed response is known to have arrived. Of an interrupted one, the server only knows how much it sent, which
for a small file can be everything although nothing arrived. The two are therefore added up separately, and a use
counts in any of these cases:

- The completed responses add up to the file's size.
- A completed response has the last byte, and all bytes add up to the file's size. This is a resumed download.
- All bytes add up to more than twice the file's size.

Each use takes only one file size off the totals, so a link with N uses sends the file at most N + 2 times.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from callfs.model import Claim, Delivery, Link, LinkTerms


def count_use(link: Link, at: int) -> Link:
    """Return the link with one use less."""
    terms = link.terms
    if terms.uses + 1 < terms.max_uses:
        return link.with_terms(replace(terms, uses=terms.uses + 1))
    return replace(link.with_terms(replace(terms, uses=0, delivered=0, surplus=0)), used_at=at)


def count_bytes(link: Link, delivery: Delivery, completed: bool, at: int) -> Link:
    """Return the link after a response has ended."""
    if link.used_at is not None:
        return link
    terms, size = link.terms, delivery.size
    delivered = terms.delivered + (delivery.length if completed else 0)
    surplus = terms.surplus + (0 if completed else delivery.sent)
    total = delivered + surplus
    is_whole = completed and (delivered >= size or (delivery.has_last_byte and total >= size))
    if not is_whole and total <= 2 * size:
        return link.with_terms(replace(terms, delivered=delivered, surplus=surplus))
    # The limit matters only if the file has been replaced by a smaller one.
    return count_use(link.with_terms(replace(terms, delivered=0, surplus=min(total - size, 2 * size))), at)


def is_overbooked(terms: LinkTerms, claims: Iterable[Claim], size: int) -> bool:
    """Return whether claims reserve more than the remaining uses. The parts of one download fit into one use."""
    whole = max(size, 1)
    lengths = (each.delivery.length if isinstance(each.delivery, Delivery) else whole for each in claims)
    return sum(min(length, whole) or whole for length in lengths) > (terms.max_uses - terms.uses) * whole
