"""Lets a test skip time on its daemon, as if the daemon's machine had been suspended."""

import mmap

_BYTES = 8


class SkippedTime:
    """The number of skipped seconds, in a file of the daemon's folder that both processes map."""

    def __init__(self, folder):
        with (folder / "skipped").open("a+b") as file:
            file.truncate(_BYTES)
            self._shared = memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("q")

    @property
    def seconds(self):
        return self._shared[0]

    def add(self, seconds):
        self._shared[0] += seconds

    def apply_to(self, clock):
        """Make a node's clock include the skipped time, except where it checks the clients' signatures."""
        system, uptime = clock.system, clock.uptime
        clock.system = lambda: system() + self.seconds * 1_000_000
        clock.uptime = lambda: uptime() + self.seconds * 1_000_000
        clock.likeliest = system
