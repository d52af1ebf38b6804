"""Transport-independent types for calls between the processes of a node."""

from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred

IpcCall = Callable[[str, bytes], Deferred[bytes]]
"""Call a named operation in the other process. Fails with ``MetadataUnavailable`` if it does not respond."""

Procedure = Callable[[bytes], Deferred[bytes]]
"""One operation, which takes the request and returns the response."""

IpcHandlers = Mapping[str, Callable[[bytes], Any]]
"""
Handlers by operation name. Each takes the request bytes and returns the response bytes, or a Deferred of them.
"""
