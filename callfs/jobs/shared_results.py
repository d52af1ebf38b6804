"""Results that the holder of the maintenance lease passes to the other nodes, inside the lease that they poll."""

from collections.abc import Callable
from contextlib import suppress

import msgspec

from callfs.runtime.periodic_job import LeaseState


class SharedResult[V]:
    """
    One job's latest result. It is some seconds old, so use it only for reports and to look for work.

    :param export: called with each result, whether it is this node's or the holder's.
    """

    def __init__(
        self, lease: LeaseState, name: str, value_type: type[V], export: Callable[[V], None] | None = None
    ) -> None:
        self._lease = lease
        self._name = name
        self._decode = msgspec.msgpack.Decoder(value_type).decode
        self._export = export
        lease.on_received.append(self._export_received)

    def publish(self, value: V) -> None:
        """Export a result of this node, and pass it on if this node holds the lease."""
        if self._lease.is_contested and self._lease.is_held:
            self._lease.published[self._name] = msgspec.msgpack.encode(value)
        if self._export is not None:
            self._export(value)

    def withdraw(self) -> None:
        """Stop passing on a result, so that each node does the work itself."""
        self._lease.published.pop(self._name, None)

    def received(self) -> V | None:
        """Return the result of another node that holds the lease, or ``None`` if the last poll brought none."""
        with suppress(KeyError, msgspec.DecodeError):  # a stored lease can outlast an upgrade
            return self._decode(self._lease.received[self._name])
        return None

    def _export_received(self) -> None:
        if self._export is not None and (value := self.received()) is not None:
            self._export(value)
