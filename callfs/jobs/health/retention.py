"""Finds the directories whose firm retention is about to end or to become shorter."""

from __future__ import annotations

from twisted.internet.defer import DeferredLock

from callfs.metadata.history.policy import own_history
from callfs.storage.cluster_state import read_root
from callfs.storage.context import StorageContext
from callfs.storage.findings import Finding, Verdict, time_text

PAGE_SIZE = 1000


class RetentionWatch:
    """
    A scan of the top-level directories, which are the only ones that can be firm.

    Each check reads the next page of the root and the earlier matches, because the root may hold millions of files.
    """

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._lock = DeferredLock()
        self._after = ""
        self._matches: set[str] = set()
        self._has_seen_all = False

    async def check(self) -> list[Finding]:
        """Return an alarm for each pending reduction."""
        metadata, now, found = self._context.metadata, self._context.now(), {}
        root = await read_root(self._context)
        async with self._lock:
            page = await metadata.list_children(root.id, self._after, PAGE_SIZE)
            for inode in filter(None, [*page, *[await metadata.get_by_id(each) for each in self._matches]]):
                policy = own_history(inode)
                if (later := policy.firm_keep(policy.held_until)) < policy.firm_keep(now):
                    found[inode.id] = Finding(
                        f"firm retention of {inode.path}",
                        f"it {'becomes shorter' if later else 'ends'} at {time_text(policy.held_until)}",
                        "if this is not intended, restore the policy and rotate the administrators' keys",
                        Verdict.NEEDS_ATTENTION,
                        alarm="firm_retention",
                        is_advisory=True,
                    )
            self._matches = set(found)
            self._after = page[-1].path[1:] if len(page) == PAGE_SIZE else ""
            self._has_seen_all |= not self._after
        remarks = [] if self._has_seen_all else [Finding("firm retention", "the root is still being examined")]
        return [*found.values(), *remarks]
