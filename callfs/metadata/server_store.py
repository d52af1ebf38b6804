"""The base class of the stores on a database server."""

from abc import abstractmethod

from callfs.metadata.reads import StoreReads
from callfs.metadata.receipts import Receipts


class ServerStore(StoreReads):
    """A store whose server can lose acknowledged commands in a failover or a restore."""

    may_rewind = True
    receipts: Receipts

    @property
    @abstractmethod
    def connections_opened(self) -> int:
        """A number that changes whenever this process may have reached another server."""
