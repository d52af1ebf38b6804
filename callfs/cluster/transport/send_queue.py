"""The queue of frames for a slow peer, limited by count and total size."""

from collections import deque

from callfs.cluster.transport.frames import Message, RequestFrame

MAX_QUEUED_FRAMES = 4096
MAX_QUEUED_BYTES = 32 * 1024 * 1024


class SendQueue:
    """
    A bounded first-in, first-out queue of frames.

    :param max_frames: the maximum number of queued frames.
    :param max_bytes: the maximum total size of their payloads. A larger frame is accepted if the queue is empty.
    """

    def __init__(self, max_frames: int = MAX_QUEUED_FRAMES, max_bytes: int = MAX_QUEUED_BYTES) -> None:
        self._max_frames = max_frames
        self._max_bytes = max_bytes
        self._frames: deque[Message | RequestFrame] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, frame: Message | RequestFrame) -> bool:
        """Add a frame. Return ``False`` if the queue is full."""
        size = len(frame.payload)
        if self._frames and (len(self._frames) >= self._max_frames or self._bytes + size > self._max_bytes):
            return False
        self._frames.append(frame)
        self._bytes += size
        return True

    def take(self) -> Message | RequestFrame | None:
        """Remove and return the next frame."""
        if not self._frames:
            return None
        frame = self._frames.popleft()
        self._bytes -= len(frame.payload)
        return frame

    def withdraw(self, number: int) -> bool:
        """Remove a request. Return ``False`` if it is not queued, in which case it may have been sent."""
        for frame in self._frames:
            if isinstance(frame, RequestFrame) and frame.number == number:
                self._frames.remove(frame)
                self._bytes -= len(frame.payload)
                return True
        return False

    def clear(self) -> list[int]:
        """Remove all frames, and return the numbers of the removed requests."""
        request_numbers = [frame.number for frame in self._frames if isinstance(frame, RequestFrame)]
        self._frames.clear()
        self._bytes = 0
        return request_numbers
