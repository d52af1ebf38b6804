"""
The world in memory, with privacy, full disks and quotas, power failures, revocations, rollbacks and restores.

It adds to the rules of :mod:`~tests.model.two_way.world`:

3. Content that was written to a private file, or to a local copy of one, does not become readable to others, unless
   a user shares it or moves it to another directory.
4. A sync deletes or moves an entry on the server only if its user can read it, has had its content, and has removed
   it from that path.
5. The base names only content that both sides have had.
6. A sync moves an entry on the server, with its links and grants, only for a local entry that has had its name.
"""

from collections import defaultdict
from contextlib import contextmanager

from callfs.cli.files.trees import join, parent
from callfs.cli.two_way.disk import STAGED
from callfs.cli.two_way.halts import Halt, Resolution
from callfs.cli.two_way.planning.values import ABSENT, DIRECTORY
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.cli.two_way.trash import TRASH
from tests.model.two_way.disk import MemoryDisk, MemoryStore
from tests.model.two_way.server import REFUSED_NAME, ROOT, MemoryClient, MemoryServer, is_within, sha256
from tests.model.two_way.world import BOILERPLATE, EXCLUDED_NAME, LITTER, Laptop, World


class _Browser:
    """Alice's work in the web UI."""

    name = "web"

    def __init__(self, world):
        self._world = world
        self._server = world.server

    def entries(self):
        return self._server.entries()

    def spelled(self, path):
        return path

    def write(self, path, content, original=None):
        world, server = self._world, self._server
        if original is not None:
            world.secrets.pop(content, None)
            world.leaves_server(original)  # a laptop cannot tell equal files apart
        node = server.write(path, content, has_checksum=world.random.random() < 0.9)
        if original is None:
            world.classify(content, node.id)

    def mkdir(self, path):
        self._server.mkdir(path)

    def rename(self, source, target):
        self._world.leaves_server(target)
        self._server.rename(source, target)
        self._world.moved_on_server(source, target)

    def remove(self, path):
        self._world.leaves_server(path)
        self._server.remove(path)


class _Desktop:
    """A user's work in a synced directory. Editors save in place or by rename, which discards the mode."""

    def __init__(self, laptop):
        self.name = laptop.name
        self._world = laptop.world
        self._disk = laptop.disk
        self._synced = laptop.synced

    def entries(self):
        return self._disk.entries()

    def spelled(self, path):
        return self._disk.spelled(path)

    def copy_of_private_file(self):
        ids = {node.id for node in self._world.server.nodes.values() if node.is_private}
        paths = [path for path, file in self._disk.files.items() if file.origin in ids]
        return self._world.random.choice(paths) if paths else None

    def write(self, path, content, original=None):
        world, disk, chance = self._world, self._disk, self._world.random.random()
        origin = disk.files[original or path].origin if (original or path) in disk.files else None
        if original is None:
            world.classify(content, origin)
        elif parent(original) != parent(path) or not world.server.is_withheld(original):
            origin = None
            world.secrets.pop(content, None)
        if path in disk.files and chance < 0.5:
            disk.edit(path, content, keeps_mtime=chance < 0.15)
        else:
            disk.create(path, content, is_private=chance > 1 - world.privacy_rate / 4, origin=origin)
        disk.sync_all()

    def mkdir(self, path):
        self._disk.create(path, None, is_private=self._world.random.random() < self._world.privacy_rate / 4)
        self._disk.sync_all()

    def rename(self, source, target):
        disk = self._disk
        origin = disk.files[source].origin
        replaces = target in disk.files or self._synced.get(target, origin) != origin
        # The user has chosen the readers, or has taken the entry out of the sync's sight.
        if parent(source) != parent(target) or replaces or target.endswith(EXCLUDED_NAME):
            for path, file in disk.files.items():
                if is_within(path, source):
                    self._world.secrets.pop(file.content, None)
                    disk.files[path] = file._replace(origin=None)
        elif (node := self._world.server.nodes.get(target)) and node.id != origin:  # it may just have arrived
            self._world.secrets.pop(disk.files[source].content, None)
            disk.files[source] = disk.files[source]._replace(origin=None)
        disk.rename(source, target)
        disk.sync_all()

    def remove(self, path):
        self._disk.remove(path)
        self._disk.sync_all()


class WatchedDisk(MemoryDisk):
    def __init__(self, laptop):
        super().__init__(laptop.step)
        self._laptop = laptop
        self.paths = defaultdict(set)
        """The paths that each entry has had, by its birth."""

    def create(self, path, content, is_private=False, origin=None):
        super().create(path, content, is_private, origin)
        self.paths[self._table(path)[path].birth].add(path)

    def _put(self, path, taken):
        super()._put(path, taken)
        for suffix, file in taken.items():
            self.paths[file.birth].add(path + suffix)

    def list(self, path):
        if not path:
            self._laptop.changes_before_scan = self._laptop.world.changes
            self._laptop.is_scan_current = True
        return super().list(path)

    def _touch(self, *paths):
        super()._touch(*paths)
        self._laptop.is_scan_current = False

    def rename(self, source, target):
        # A sync cannot know of a restore that happens between its last look and its next step.
        if target.startswith(TRASH) and self._laptop.is_behind:
            self._laptop.world.may_be_trashed.add(self.state_files[source].content)
        super().rename(source, target)


class MemoryLaptop(Laptop):
    """:ivar is_behind: whether the server was restored after this laptop last read the feed."""

    disk_type = WatchedDisk

    def __init__(self, world, name, user):
        super().__init__(world, name)
        self.user = user
        self.disk = self.disk_type(self)
        self.synced = {}
        """The ID of the server's file for each path in the base."""
        self.place = _Desktop(self)
        self.server = Server(MemoryClient(world.server, self, user), ROOT)
        self.store = MemoryStore(self._before_save)
        self.is_behind = False
        self.is_scan_current = False
        self._resolution = None
        self._given_up = set()
        self._hidden = set()
        """The IDs of the files that were not readable to others when this laptop last read the feed."""

    @contextmanager
    def load_state(self, resolution):
        self._resolution = resolution
        if resolution is Resolution.SHARE:
            self.world.secrets.clear()
            for path, file in list(self.disk.files.items()):
                self.disk.set_origin(path, file, None)
        yield State(self.store, self.disk.flush)

    def has_read_feed(self):
        self.is_behind = False
        self._hidden = {
            node.id for path, node in self.world.server.nodes.items() if not self.world.server.is_public(path)
        }

    def performed(self, operation):
        super().performed(operation)
        self._resolution = None

    def kill(self):
        if self.world.random.random() < 0.4:
            self.world.log(self.name, "loses power")
            self.disk.lose_power()
        super().kill()

    def respond(self, path):
        self.world.check_secrets()
        super().respond(path)

    def has_uploaded(self, path, file, node):
        """Tie a local file to its upload. An edit during the request continues a file that is shared by then."""
        others = self.world.server.nodes.keys() & self.disk.files.keys() - {path}
        if all(self.disk.files[each].birth != file.birth for each in others):  # it may have replaced another since
            self.disk.set_origin(path, file, node.id)
        if file.origin != node.id:
            self._end_descent(file.origin)

    def check_may_remove(self, path, is_seen_required=True):
        world = self.world
        content = world.server.nodes[path].content
        if not world.server.may_read(self.user, path):
            world.fail(f"{self.name} has changed {path}, which is private")
        if path.endswith(LITTER):
            return
        if content is not None and is_seen_required and sha256(content) not in self.disk.has_had:
            world.fail(f"{self.name} has changed {path} without having seen it")
        if content is not None and self.is_scan_current and self.disk.entries().get(path) == content:
            world.fail(f"{self.name} has changed {path}, which is still there")

    def check_may_move(self, source, target):
        if self.disk.ignores_case and source.lower() == target.lower():
            return
        if target.startswith(f"{source} (conflict {self.name}"):
            return
        fold = str.lower if self.disk.ignores_case else str
        name = fold(source).rpartition("/")[2]  # the sync may have moved its directory
        for paths in self.disk.paths.values():
            if target in paths and any(fold(each).rpartition("/")[2] == name for each in paths):
                return
        self.world.fail(f"{self.name} has given the identity of {source} to {target}, which is another entry")

    def _before_save(self, tables):
        self.step("")
        if self.disk.is_full and self.world.random.random() < 0.1:
            raise OSError("database or disk is full")
        base = tables.get("base")
        if base is None:
            return
        if self._resolution is Resolution.SERVER:
            self._given_up |= {entry.digest for entry in base.values()}
            self.world.may_be_trashed |= {each for each in self.world.protected if sha256(each) in self._given_up}
        digests = {base[path].digest for path in base.changed & base.keys()} - {ABSENT, DIRECTORY} - self._given_up
        if not digests <= self.disk.has_had & self.world.server.has_had:
            self.world.fail(f"{self.name} has changed its base to content that one side has never had")
        for path in base.changed - base.keys():
            self._end_descent(self.synced.pop(path, None))
        for path in base.changed & base.keys() & self.disk.files.keys() & self.world.server.nodes.keys():
            file, node = self.disk.files[path], self.world.server.nodes[path]
            if (
                file.content is not None
                and sha256(file.content) == base[path].digest
                and node.content == file.content
            ):
                self.disk.set_origin(path, file, node.id)
                self.synced[path] = node.id

    def _end_descent(self, origin):
        """Make local files independent of an original that was still shared when the sync stopped following it."""
        if origin is not None and origin not in self._hidden:
            for path, file in list(self.disk.files.items()):
                if file.origin == origin and self.synced.get(path) != origin:
                    self.world.secrets.pop(file.content, None)
                    self.disk.set_origin(path, file, None)


class MemoryWorld(World):
    """
    :ivar secrets: the content that must stay private, each with the ID of the file that it was written to.
    :ivar may_be_trashed: the protected content for which a trash counts.
    """

    rare_names = (EXCLUDED_NAME, REFUSED_NAME)
    laptop_type = MemoryLaptop

    def __init__(self, seed, crash_at=None):
        super().__init__(seed, crash_at)
        random = self.random
        self.privacy_rate = random.choice((0.05, 0.12) if self.theme == "privacy" else (0, 0, 0.1))
        self._trouble_rate = random.choice((0, 0.05, 0.15))
        self._history_rate = 0 if self.theme == "privacy" else random.choice((0, 0, 0.15))
        self.server = MemoryServer(is_shared=random.random() < 0.7)
        self.server_place = _Browser(self)
        users = ("alice", "alice", self.server.users[-1])
        self.laptops = [self.laptop_type(self, name, user) for name, user in zip("ABC", users, strict=True)]
        for laptop in self.laptops:
            laptop.disk.has_births = random.random() < 0.85
            laptop.disk.ignores_case = random.random() < (0.7 if self.theme == "spelling" else 0.1)
        self.secrets = {}
        self.may_be_trashed = set()
        self._rescued = set()
        self._snapshots = []
        self._restore_at = None

    def tick(self):
        chance = self.random.random()
        if chance < self.privacy_rate:
            self._change_readers()
        elif chance < self.privacy_rate + self._trouble_rate:
            self._cause_trouble()
        elif chance < self.privacy_rate + self._trouble_rate + self._history_rate:
            self._go_back()
        else:
            super().tick()
            return
        self.changes += 1

    def _change_readers(self, near=""):
        server, chance = self.server, self.random.random()
        if not (path := self._pick(server.entries(), near)):
            return
        self.recent = path
        node = server.nodes[path]
        if node.content is None and not server.is_shared and not node.has_grant and chance < 0.7:
            self.log("web shares", path)
            server.change(path, has_grant=True)
            for laptop in self.laptops:  # that includes what is about to arrive there
                for name, file in list(laptop.disk.files.items()):
                    if is_within(name, path) and name not in server.nodes:
                        laptop.disk.set_origin(name, file, None)
        elif not node.is_private or chance < 0.4:
            self.log("web makes", path, "readable" if node.is_private else "private")
            server.change(path, is_private=not node.is_private)
            if not node.is_private:
                return
        self.secrets.clear()

    def _cause_trouble(self):
        server, laptop, kind = self.server, self.random.choice(self.laptops), self.random.randrange(6)
        disk = laptop.disk
        if kind == 0:
            server.is_full = not server.is_full
        elif kind == 1:
            disk.is_full = not disk.is_full
        elif kind == 2:
            server.trimmed = len(server.feed)
        elif kind == 3:
            server.restart()
        elif kind == 4 or server.is_revoked:
            server.set_revoked(not server.is_revoked)
        elif path := self._pick(disk.entries(), ""):
            disk.files[path] = disk.files[path]._replace(is_readable=not disk.files[path].is_readable)
            self.log(laptop.name, "toggles the mode of", path)
        self.log("trouble", kind, laptop.name)

    def _go_back(self):
        server, chance = self.server, self.random.random()
        if chance < 0.55 or not self._snapshots:
            self.log("snapshot", len(self._snapshots))
            self._snapshots.append(server.snapshot())
            if self.random.random() < 0.5:  # as if a laptop slept through the time between snapshot and restore
                self._restore_at = self.steps + self.random.randint(1, 6)
                super().act(self.server_place)
            return
        number = self.random.randrange(len(self._snapshots))
        if chance > 0.75:
            self._restore(number)
            return
        before = set(server.entries().values())
        self.secrets.clear()
        self.log("rollback to", number)
        server.roll_back(self._snapshots[number])
        self.may_be_trashed |= before - set(server.entries().values())

    def _restore(self, number):
        server = self.server
        before = set(server.entries().values())
        self.secrets.clear()
        self.log("restore of", number)
        server.restore(self._snapshots[number])
        staged = {
            file.content
            for laptop in self.laptops
            for path, file in laptop.disk.state_files.items()
            if is_within(path, STAGED)
        }
        self.protected -= before - staged - super().surviving()
        self.may_be_trashed |= staged & before
        for laptop in self.laptops:
            laptop.is_behind = True
            for path, file in list(laptop.disk.files.items()):
                laptop.disk.set_origin(path, file, None)
            laptop.disk.sync_all()  # otherwise a power failure could take what only this laptop has received

    def act(self, place, near=""):
        if place is not self.server_place and self.theme == "privacy" and self.random.random() < 0.9:
            near = place.copy_of_private_file() or near
        if place is self.server_place and self._history_rate and self.random.random() < 0.3:
            self.changes += 1
            self._go_back()
        elif place is self.server_place and self.random.random() < 2 * self.privacy_rate:
            self.changes += 1
            self._change_readers(near)
        else:
            super().act(place, near)

    def before_step(self):
        if self._restore_at is not None and self.steps >= self._restore_at:
            self._restore_at = None
            self.changes += 1
            self._restore(len(self._snapshots) - 1)

    def _move(self, place, entries, source, target):
        if place is not self.server_place or REFUSED_NAME not in target.split("/"):
            super()._move(place, entries, source, target)

    def _converge(self):
        self.server.is_full = False
        if self.server.is_revoked:
            self.server.set_revoked(False)
        for laptop in self.laptops:
            laptop.disk.is_full = False
            for files in (laptop.disk.files, laptop.disk.state_files):
                files.update({path: file._replace(is_readable=True) for path, file in files.items()})
        super()._converge()

    def clear_errors(self, laptop):
        """Move refused entries out of the directory, as their messages ask."""
        errors = laptop.outcome if isinstance(laptop.outcome, dict) else {}
        for path, error in errors.items():
            if "only in case" in str(error):
                self._end_collision(laptop, path)
            is_refused = REFUSED_NAME in path.split("/") or isinstance(error, PermissionError)
            if is_refused and not isinstance(error, Halt) and path in laptop.disk.files:
                self.log(laptop.name, "moves away", path)
                self._rescued |= {each for name, each in laptop.disk.entries().items() if is_within(name, path)}
                laptop.place.remove(path)
                self.changes += 1

    def _end_collision(self, laptop, path):
        if path not in self.server.nodes:
            return
        self.changes += 1
        place, local = self.server_place, laptop.disk.spelled(path)
        if self.server.is_withheld(path) and local in laptop.disk.files:  # its owner's laptop would create it again
            place, path = laptop.place, local
        self._move(place, place.entries(), path, join(parent(path), f"renamed {self.changes}"))

    def surviving(self):
        trashed = {file.content for laptop in self.laptops for file in laptop.disk.state_files.values()}
        return super().surviving() | self._rescued | (self.may_be_trashed & (trashed | self.server.trash))

    def is_withheld(self, path):
        return self.server.is_withheld(path)

    def classify(self, content, origin):
        """Record that content is being written to the file with an ID, or to a copy of it."""
        if content not in (b"", BOILERPLATE) and self._is_hidden(origin):
            self.secrets[content] = origin

    def _is_hidden(self, node_id):
        return any(
            node.id == node_id and not self.server.is_public(path) for path, node in self.server.nodes.items()
        )

    def leaves_server(self, path):
        """Forget the secrets of entries that a laptop may never learn to have been private."""
        ids = {node.id for each, node in self.server.nodes.items() if is_within(each, path)}
        self.secrets = {content: origin for content, origin in self.secrets.items() if origin not in ids}
        for laptop in self.laptops:
            for name, file in list(laptop.disk.files.items()):
                if file.origin in ids:
                    laptop.disk.set_origin(name, file, None)

    def moved_on_server(self, source, target):
        if parent(source) != parent(target) or target.endswith(EXCLUDED_NAME):
            self.leaves_server(target)
            for path, node in self.server.nodes.items():
                if is_within(path, target):
                    self.secrets.pop(node.content, None)

    def check_secrets(self):
        for path, node in self.server.nodes.items() if self.secrets else ():
            if node.content in self.secrets and self.server.is_public(path):
                self.fail(f"{node.content} has become readable at {path}")
