"""The world of :mod:`~tests.model.two_way.world` on a real node, with real directories and SQLite files."""

import os
import shutil
from contextlib import closing, contextmanager
from pathlib import Path

from callfs.cli.two_way.disk import INCOMING, STAGED, STATE, Disk
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import Database, State
from tests.model.two_way.world import Laptop, World

_DISK_READS = ("list", "status", "digest", "seal", "flush")
_DISK_WRITES = ("move", "exchange", "mkdir", "rmdir")
_READS = ("access", "changes", "stat", "list", "download", "open")
_WRITES = ("upload", "mkdir", "move_and_report", "remove")


class _Directory:
    def __init__(self, name, root, random):
        self.name = name
        self._root = root
        self._random = random

    def entries(self):
        return {
            str(path.relative_to(self._root)): None if path.is_dir() else path.read_bytes()
            for path in self._root.rglob("*")
            if STATE not in path.parts
        }

    def spelled(self, path):
        return path

    def write(self, path, content, original=None):
        if self._random.random() < 0.5:
            (self._root / path).write_bytes(content)
        else:
            (temporary := self._root.parent / "saved").write_bytes(content)
            temporary.rename(self._root / path)

    def mkdir(self, path):
        (self._root / path).mkdir()

    def rename(self, source, target):
        (self._root / source).rename(self._root / target)

    def remove(self, path):
        (shutil.rmtree if (self._root / path).is_dir() else os.unlink)(self._root / path)


class _Browser:
    name = "web"

    def __init__(self, client, root):
        self._client = client
        self._root = root
        self._contents = {}

    def entries(self):
        listed = list(self._client.list(self._root, recursive=True))
        for entry in listed:
            if not entry.is_directory and entry.etag not in self._contents:
                self._contents[entry.etag] = self._client.read(entry.path)
        return {entry.path[len(self._root) + 1 :]: self._contents.get(entry.etag) for entry in listed}

    def spelled(self, path):
        return path

    def write(self, path, content, original=None):
        self._client.write(f"{self._root}/{path}", content)

    def mkdir(self, path):
        self._client.mkdir(f"{self._root}/{path}")

    def rename(self, source, target):
        self._client.move(f"{self._root}/{source}", f"{self._root}/{target}", overwrite=True)

    def remove(self, path):
        self._client.remove(f"{self._root}/{path}", recursive=True)


class _Interrupted:
    """An object whose named methods run between two functions, which get the name and the first path."""

    def __init__(self, real, names, before, after):
        self.__dict__.update(_real=real, _names=names, _before=before, _after=after)

    def __getattr__(self, name):
        attribute = getattr(self._real, name)
        if name not in self._names:
            return attribute

        def call(*arguments, **options):
            paths = [each for each in arguments if isinstance(each, str) and STATE not in each]
            path = paths[-1] if paths else ""
            self._before(name, path)
            result = attribute(*arguments, **options)
            self._after(name, path)
            return result

        return call


class RealLaptop(Laptop):
    def __init__(self, world, name, directory, client, root):
        super().__init__(world, name)
        for each in (INCOMING, STAGED):
            (directory / each).mkdir(parents=True)
        self._root = root
        self.place = _Directory(name, directory, world.random)
        self.disk = _Interrupted(
            Disk(str(directory)), _DISK_READS + _DISK_WRITES, self._before_call, self._after_call
        )
        self.server = Server(
            _Interrupted(client, _READS + _WRITES, self._before_request, self._after_request), root
        )

    def _before_call(self, name, path):
        if (name, path) == ("list", ""):
            self.changes_before_scan = self.world.changes
        self.step(path, is_write=name in _DISK_WRITES)

    def _after_call(self, name, path):
        if name in _DISK_WRITES:
            self.step(path, is_change=True)

    def _before_request(self, name, path):
        self.request(path.removeprefix(f"{self._root}/"), name in _WRITES)

    def _after_request(self, name, path):
        if name in _WRITES:
            self.respond(path.removeprefix(f"{self._root}/"))

    @contextmanager
    def load_state(self, resolution):
        with closing(Database(self.disk.locate(f"{STATE}/state.db"))) as database:
            yield State(database, self.disk.flush)


class RealWorld(World):
    def __init__(self, seed, directory: Path, client, root):
        super().__init__(seed)
        client.mkdir(root)
        self.server_place = _Browser(client, root)
        self.laptops = [RealLaptop(self, name, directory / name, client, root) for name in "ABC"]
