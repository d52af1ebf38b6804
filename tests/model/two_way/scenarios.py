"""Worlds with a fixed story, for races that random seeds rarely meet, and for results that no rule can demand."""

from tests.model.two_way.memory import MemoryWorld
from tests.model.two_way.world import BOILERPLATE, EXCLUDED_NAME


class _Story(MemoryWorld):
    """
    A world in which one laptop has synced the file ``a`` from a share, and then :meth:`tell` happens.

    :ivar expected: the laptop's entries at the end, if they matter.
    """

    ignores_case = False
    expected = None

    def _populate(self):
        self.server.is_shared = True
        self.laptops = self.laptops[:1]
        self.privacy_rate = 0
        self._write_file(self.server_place, {}, "a")
        (laptop,) = self.laptops
        laptop.disk.has_births, laptop.disk.ignores_case = True, self.ignores_case
        laptop.advance()
        self.tell(laptop)
        laptop.advance()
        laptop.advance()
        if self.expected is not None and self.expected != laptop.place.entries():
            self.fail(f"the result is {laptop.place.entries()}")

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

    def before_write(self, laptop, event):
        """Call a function before the laptop's next change to either side."""
        step, waiting = laptop.step, [event]

        def interrupted(path, is_change=False, is_write=False):
            if is_write and waiting:
                self.changes += 1
                waiting.pop()()
            step(path, is_change, is_write)

        laptop.step = laptop.disk._step = interrupted

    def crash_later(self, laptop):
        """Kill the laptop after as many steps as the seed says."""
        step, crash_at = laptop.step, self.steps + self.seed

        def crashing(path, is_change=False, is_write=False):
            step(path, is_change, is_write)
            if self.steps == crash_at:
                laptop.kill()

        laptop.step = laptop.disk._step = crashing


class RestoreAfterListing(_Story):
    """The server returns to a state between the cursor and the listing that follows it."""

    def tell(self, laptop):
        def write_after_snapshot():
            self._snapshots.append(self.server.snapshot())
            self.server.write("a", b"undone")

        self._write_file(self.server_place, self.server.entries(), "a")
        self.interrupt(laptop, ("a", write_after_snapshot), ("", lambda: self._restore(0)))


class RestoreAfterUpload(_Story):
    """The server undoes an upload before the laptop has read the feed again."""

    def tell(self, laptop):
        def restore(operation):
            del laptop.performed
            self._restore(0)

        self._snapshots.append(self.server.snapshot())
        self._write_file(laptop.place, laptop.place.entries(), "a")
        laptop.performed = restore


class RenameDuringScan(_Story):
    """The edited copy of a private file is renamed after its directory was read, so that a scan misses it."""

    def tell(self, laptop):
        self.server.change("a", is_private=True)
        self._write_file(laptop.place, laptop.place.entries(), "a")
        self.interrupt(laptop, ("a", lambda: laptop.place.rename("a", "b")))


class PrivateBeforeMove(_Story):
    """Another user's file becomes private just before the laptop moves it."""

    def tell(self, laptop):
        self.server.write("b", b"Bob's", user="bob")
        laptop.advance()
        laptop.place.rename("b", "c")
        self.before_write(laptop, lambda: self.server.change("b", is_private=True))


class RenameBeforeDeletion(_Story):
    """The user renames a file over an equal one just before the sync deletes that."""

    def tell(self, laptop):
        self.server.write("b", self.server.nodes["a"].content)
        laptop.advance()
        self.server.remove("a")
        self.before_write(laptop, lambda: laptop.place.rename("b", "a"))


class RenamedElsewhere(_Story):
    """The server swaps two directories that have an excluded file and an edit."""

    def tell(self, laptop):
        for name in "bc":
            self.server.mkdir(name)
            self.server.write(f"{name}/file", name.encode())
        laptop.advance()
        laptop.place.write(f"b/{EXCLUDED_NAME}", b"excluded")
        laptop.disk.edit("b/file", b"edited")
        laptop.disk.sync_all()
        for source, target in ("bd", "cb", "dc"):
            self.server.rename(source, target)
        self.expected = self.server.entries() | {"c/file": b"edited", f"c/{EXCLUDED_NAME}": b"excluded"}
        self.crash_later(laptop)


class RespelledElsewhere(_Story):
    """The server changes only the case of a file that has an unsent edit."""

    ignores_case = True

    def tell(self, laptop):
        laptop.disk.edit("a", b"edited")
        laptop.disk.sync_all()
        self.protected.clear()
        self.server.rename("a", "A")
        self.expected = {"A": b"edited"}
        self.crash_later(laptop)


class RespelledHere(RespelledElsewhere):
    """The user changes only the case of a file that has been edited on the server."""

    def tell(self, laptop):
        laptop.place.rename("a", "A")
        self.protected.clear()
        self.server.write("a", b"edited")
        self.expected = {"A": b"edited"}


class EqualFilesEdited(_Story):
    """Each side edits another of two equal files."""

    def tell(self, laptop):
        for name in "bc":
            self.server.write(name, BOILERPLATE)
        laptop.advance()
        laptop.disk.edit("b", b"here")
        self.expected = self.server.entries() | {"b": b"here", "c": b"there"}
        self.edit_on_server(laptop)

    def edit_on_server(self, laptop):
        self.server.write("c", b"there")


class EqualFilesEditedDuringPass(EqualFilesEdited):
    """The server's edit comes after the plan."""

    def edit_on_server(self, laptop):
        self.before_write(laptop, lambda: self.server.write("c", b"there"))


class EqualFilesEditedWithoutRoom(EqualFilesEdited):
    """The local edit is uploaded only after the server's has replaced the other file."""

    def edit_on_server(self, laptop):
        super().edit_on_server(laptop)
        self.server.is_full = True
        laptop.advance()
        self.server.is_full = False


class EqualFilesMovedBack(_Story):
    """Like the next story, but the local file is renamed back, so that only its ctime tells."""

    def tell(self, laptop):
        self.server.write("b", self.server.nodes["a"].content)
        laptop.advance()
        laptop.place.rename("b", "a")
        for place, source, target in ((laptop.place, "a", "b"), (self.server_place, "b", "a")):
            place.rename(source, target)
            self._write_file(place, {}, source)


class EqualFilesMovedAndRewritten(_Story):
    """Each side renames another of two equal files over the other one, and uses the old name again."""

    def tell(self, laptop):
        self.server.write("b", self.server.nodes["a"].content)
        laptop.advance()
        laptop.store.tables["base"]["b"] = laptop.store.tables["base"]["b"]._replace(ctime=0)  # it was too recent
        for place, source, target in ((laptop.place, "a", "b"), (self.server_place, "b", "a")):
            place.rename(source, target)
            self._write_file(place, {}, source)
