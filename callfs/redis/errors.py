"""Errors of the Redis client, and their translation into errors for the caller."""

import re

from callfs.errors import CallFSError, InsufficientStorage, InternalError, MetadataUnavailable

_TRANSIENT_CODES = frozenset(["LOADING", "BUSY", "TRYAGAIN", "MASTERDOWN"])
_WRONG_SERVER_CODES = frozenset(["READONLY", "MOVED", "ASK", "CLUSTERDOWN"])
_CODE = re.compile(r"[A-Z]{3,}")
_WRAPPED = re.compile(r"^Error running script .*?: -?(?P<inner>[A-Z]{3,} .*)$", re.DOTALL)


class RedisFault(Exception):
    """
    The base class of the errors that :class:`callfs.redis.pool.RedisPool` raises.

    The names of its subclasses appear in metric labels.
    """


class NotAsked(RedisFault):
    """No connection became available in time, so the command was not sent."""


class Unanswered(RedisFault):
    """The command was sent but no reply arrived, so it may or may not have been executed."""


class Refused(RedisFault):
    """
    The server replied with an error and did not execute the command.

    :ivar code: the first word of the error.
    """

    def __init__(self, text: str) -> None:
        wrapped = _WRAPPED.match(text)
        self.text = text if wrapped is None else wrapped["inner"]
        self.code = self.text.partition(" ")[0].lstrip("-")
        super().__init__(self.text)

    @property
    def is_transient(self) -> bool:
        """
        Whether the condition is transient, for example because the server is loading data or running a long script.
        """
        return self.code in _TRANSIENT_CODES

    @property
    def is_wrong_server(self) -> bool:
        """Whether this server is not (or no longer) the one that accepts writes, so that reconnecting may help."""
        return self.code in _WRONG_SERVER_CODES

    @property
    def is_server_state(self) -> bool:
        """Whether the error reflects the server's state rather than a mistake in the request."""
        return _CODE.fullmatch(self.code) is not None and self.code not in ("ERR", "WRONGTYPE", "NOSCRIPT")


def translate_fault(fault: RedisFault) -> CallFSError:
    """
    Translate a fault for the caller, given that nothing was changed. The result contains no address or script.

    :return: ``InsufficientStorage`` if the server is at its memory limit, ``InternalError`` if a script failed,
        otherwise ``MetadataUnavailable``.
    """
    if not isinstance(fault, Refused):
        return MetadataUnavailable("the Redis server is not responding; nothing was changed")
    if fault.code == "OOM":
        return InsufficientStorage("the memory of the metadata store is full; nothing was changed")
    if fault.code == "FOREIGN":
        return MetadataUnavailable(
            "the Redis server doesn't have this store's data; contact the operator", retry_after_seconds=60
        )
    if fault.is_server_state:
        return MetadataUnavailable(
            f"the Redis server is temporarily rejecting requests ({fault.code}); nothing was changed"
        )
    return InternalError("the metadata store operation failed")
