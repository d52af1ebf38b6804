"""
The timeline of a store on a database server: the period since its last import or detected rewind.

Within one timeline, the feed and the counter only grow; see :mod:`callfs.jobs.rewinds`.
"""

from collections.abc import Callable

import msgspec

from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord

_MAX_TOKENS = 64


class Timeline(msgspec.Struct, frozen=True):
    """
    The value of the record ``job/timeline``. A store without that record has the defaults.

    :param began_at: the time of the import or of the rewind's detection. It orders the timelines of a store.
    :param counter: advances after changes that bypass the feed.
    :param tokens: a random value for each of the counter's latest steps, newest first. They reveal a counter that
        went back and has caught up again.
    :param is_alarming: whether the timeline began with a rewind that the operator has yet to deal with.
    :param adopted: the locations whose unclaimed blobs have been adopted since then.
    :param counted_at: the time of the counter's latest step.
    """

    began_at: int = 0
    counter: int = 0
    tokens: tuple[str, ...] = ()
    is_alarming: bool = False
    adopted: tuple[str, ...] = ()
    counted_at: int = 0

    def advanced(self, token: str, at: int) -> Timeline:
        """Return the timeline after one more step of the counter."""
        return msgspec.structs.replace(
            self, counter=self.counter + 1, tokens=(token, *self.tokens)[:_MAX_TOKENS], counted_at=at
        )

    def lacks(self, counter: int, token: str) -> bool:
        """Return whether the counter has provably not taken a step."""
        later_steps = self.counter - counter
        return later_steps < 0 or (later_steps < len(self.tokens) and self.tokens[later_steps] != token)


_TIMELINE = SingleRecord(RecordKind("job", Timeline), "timeline", Timeline())


async def read_timeline(store: IMetadataStore) -> Timeline:
    """Return the current timeline."""
    return await _TIMELINE.read(store)


async def change_timeline(store: IMetadataStore, at: int, change: Callable[[Timeline], Timeline]) -> Timeline:
    """Change the timeline atomically, and return the result."""
    return await _TIMELINE.change(store, at, change)
