"""Gives a node's workers access to the upload slots of its main process; see :mod:`callfs.storage.upload_slots`."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count

import msgspec
from twisted.internet.defer import CancelledError

from callfs.daemon.workers.channel import Channel
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.ipc import IpcHandlers
from callfs.runtime.requesters import Client
from callfs.storage.upload_slots import Slots

_ACQUIRE = "turn"
_RELEASE = "turn_over"


class RemoteSlots:
    """
    A worker's proxy, which requests each slot from the main process.

    :param channel: the channel to the main process.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._numbers = count()

    @returns_deferred
    async def acquire(self, client: Client) -> Callable[[], None]:
        """See :class:`callfs.storage.upload_slots.Slots`."""
        number = next(self._numbers)
        release = partial(self._channel.notify, _RELEASE, msgspec.msgpack.encode(number))
        try:
            await self._channel.call(_ACQUIRE, msgspec.msgpack.encode((number, client)))
        except CancelledError:
            release()
            raise
        return release


class WorkerPermits:
    """The main process's record of the slots that one worker holds or is waiting for."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._ends: dict[int, Callable[[], None]] = {}
        """For each request, the function that cancels its wait or releases its slot."""
        self.handlers: IpcHandlers = {_ACQUIRE: self._acquire, _RELEASE: self._release}

    @returns_deferred
    async def _acquire(self, body: bytes) -> bytes:
        number, client = msgspec.msgpack.decode(body, type=tuple[int, Client])
        waiting = self._slots.acquire(client)
        self._ends[number] = waiting.cancel
        with suppress(CancelledError):
            self._ends[number] = await waiting
        return b""

    def _release(self, body: bytes) -> None:
        if (end := self._ends.pop(msgspec.msgpack.decode(body), None)) is not None:
            end()

    def lost(self) -> None:
        """Release all slots of a worker that has exited."""
        while self._ends:
            self._ends.popitem()[1]()
