"""The callback that lets another process of this node write its next chunk directly to a file."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

WriteNext = Callable[[str, int, int], Awaitable[int | bytes]]
"""
Wait for the next chunk, and have the process that received it write it to a file.

The arguments are the path, the offset, and the maximum length of a chunk that may be written. The result is the
number of bytes written, or the chunk itself if it was not written. An empty result marks the end of the input. When
the call ends, even by cancellation, the other process has stopped writing.
"""
