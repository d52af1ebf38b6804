"""The interface of the lock services."""

from twisted.internet.defer import Deferred
from zope.interface import Attribute, Interface

QUOTA_PREFIX = "quota "
"""The start of the keys that serialize commands near a quota. All processes of a node must share these locks."""


class ILease(Interface):
    """A held lock. It is renewed automatically until it is released or lost."""

    key: str = Attribute("The locked key.")
    fencing: int = Attribute(
        "The fencing token, which increases with every lease of a key. A lower token belongs to a stale lease."
    )

    def release() -> Deferred[None]:
        """Release the lock. Releasing twice, or after the lease was lost, has no effect."""


class ILockService(Interface):
    """
    A service that grants exclusive locks on keys, first come, first served.

    A path's lock only avoids wasted work, because the metadata command checks everything again. A quota's lock
    keeps concurrent commands from exceeding the quota together; see :data:`QUOTA_PREFIX`.
    """

    def acquire(keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """
        Lock all of ``keys``. They are taken in a fixed order, so that two callers cannot deadlock.

        :param keys: canonical paths or other names, in any order. Duplicates are ignored.
        :param wait_seconds: the total time to wait for all keys.
        :return: one lease per key. Canceling the Deferred releases any locks acquired so far.
        :raises callfs.errors.ResourceLocked: not all keys could be locked in time. No lock is held.
        :raises callfs.errors.MetadataUnavailable: the lock server is not responding. No lock is held.
        """

    def check() -> Deferred[None]:
        """
        Check that locks can be acquired. Used for readiness checks.

        :raises callfs.errors.MetadataUnavailable: the lock server is not responding.
        """

    def close() -> Deferred[None]:
        """Shut down the service. Waiters fail with ``ResourceLocked``, and all leases are released."""
