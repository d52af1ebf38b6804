"""Worlds with a fixed story, for races that are too narrow for random seeds to meet often."""

from __future__ import annotations

from tests.model.two_way.memory import MemoryWorld


class _Story(MemoryWorld):
    """A world in which one laptop has synced the file ``a`` from a share, and then :meth:`tell` happens."""

    def _populate(self):
        self.server.is_shared = True
        self.laptops = self.laptops[:1]
        self.privacy_rate = 0
        self._write_file(self.server_place, {}, "a")
        self.laptops[0].advance()
        self.tell(self.laptops[0])
        self.laptops[0].advance()
        self.laptops[0].advance()

    def tick(self):
        pass

    def interrupt(self, laptop, *events):
        """Make each event, a path and a function, happen in turn before the laptop's next step at that path."""
        step, waiting = laptop.step, list(events)

        def interrupted(path, is_change=False, is_write=False):
            if waiting and waiting[0][0] == path:
                self.changes += 1
                waiting.pop(0)[1]()
            step(path, is_change, is_write)

        laptop.step = laptop.disk._step = interrupted


class RestoreAfterListing(_Story):
    """The server returns to a state between the cursor and the listing that follows it."""

    def tell(self, laptop):
        def write_after_snapshot():
            self._snapshots.append(self.server.snapshot())
            self.server.write("a", b"undone")

        self._write_file(self.server_place, self.server.entries(), "a")
        self.interrupt(laptop, ("a", write_after_snapshot), ("", lambda: self._restore(0)))


class RenameDuringScan(_Story):
    """The edited copy of a private file is renamed after its directory was read, so that a scan misses it."""

    def tell(self, laptop):
        self.server.change("a", is_private=True)
        self._write_file(laptop.place, laptop.place.entries(), "a")
        self.interrupt(laptop, ("a", lambda: laptop.place.rename("a", "b")))
