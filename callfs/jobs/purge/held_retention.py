"""Keeps a pending reduction of firm retention from taking effect while the time is in doubt."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from callfs import paths
from callfs.errors import ServiceUnavailable
from callfs.metadata.commands import Command
from callfs.metadata.history.policy import own_history
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.clock import NodeClock
from callfs.runtime.deferreds import returns_deferred

_RETRY_AFTER_SECONDS = 30.0


class RetentionGuard:
    """
    The guard that refuses changes in a directory whose protection may have ended.

    A command has only one timestamp, the latest possible, by which its decision would find the protection over.
    """

    def __init__(self, clock: NodeClock) -> None:
        self._clock = clock

    def checking(self, store: IMetadataStore) -> Callable[[Command[Any]], Deferred[Any]]:
        """Return a function that checks commands and applies them to a store."""
        apply, clock = store.apply, self._clock

        @returns_deferred
        async def check_and_apply[R](command: Command[R]) -> R:
            for top in {paths.ROOT + each.split("/")[1] for each in command.locks() if each.startswith(paths.ROOT)}:
                directory = await store.get(top)
                if directory is not None and clock.earliest() < own_history(directory).held_until <= command.at:
                    text = (
                        "firm retention may still apply here, because the time is in doubt; wait for up to an hour "
                        "after a start, or check the node's clock"
                    )
                    raise ServiceUnavailable(text, _RETRY_AFTER_SECONDS)
            return await apply(command)

        return lambda command: check_and_apply(command) if clock.is_in_doubt else apply(command)
