"""A laptop's disk and state in memory. Inodes are reused, edits can keep the mtime, and power can fail."""

import errno
import os
from itertools import count
from typing import NamedTuple

from callfs.cli.files.trees import join, parent
from callfs.cli.two_way.disk import INCOMING, STAGED, STATE
from callfs.cli.two_way.planning.values import DIRECTORY, UNMEASURED, LocalEntry, weak_identity
from callfs.paths import fold
from tests.model.two_way.server import is_within, sha256, size_of


class File(NamedTuple):
    """
    An entry. The content of a directory is ``None``.

    :ivar origin: the ID of the server's file that it is a copy or a later version of.
    :ivar birth: a number that no other entry of the disk has had.
    """

    inode: int
    content: bytes | None
    mtime: int
    ctime: int
    is_private: bool = False
    origin: int | None = None
    is_readable: bool = True
    birth: int = 0


def _fail(number):
    raise OSError(number, os.strerror(number))


class MemoryDisk:
    """
    The methods of ``Disk``, and those with which a user changes it.

    :param step: called before each system call and after each change, with the path.
    :ivar has_births: whether the file system tells an entry from an earlier one with its inode.
    """

    root = "/laptop"
    uses_modes = True
    ignores_case = False
    mount_points = frozenset()
    has_births = True

    def __init__(self, step):
        self._step = step
        self._clock = count(1)
        self._state_inodes = count(1000)
        self.files = {"": File(0, None, 0, 0)}
        self.state_files = {path: File(0, None, 0, 0) for path in (STATE, INCOMING, STAGED)}
        self.is_full = False
        self.has_had = set()
        """The digests of all content that was ever on it."""
        self._is_noted = False
        self.sync_all()

    @property
    def name_key(self):
        return fold if self.ignores_case else None

    def sync_all(self):
        self._durable = dict(self.files), dict(self.state_files)

    def lose_power(self):
        self.files, self.state_files = map(dict, self._durable)

    def entries(self):
        return {path: file.content for path, file in self.files.items() if path}

    def set_origin(self, path, file, origin):
        """Set the origin of a file, unless it has left its directory since it was at a path."""
        for files in (self.files, self._durable[0]):
            for name, each in files.items():
                if (each.inode, each.content, parent(name)) == (file.inode, file.content, parent(path)):
                    files[name] = each._replace(origin=origin)

    def spelled(self, path):
        """Return the path under which the disk has, or would create, an entry."""
        if not self.ignores_case or not path or path.startswith(STATE) or path in self.files:
            return path
        found = next((each for each in self.files if each.lower() == path.lower()), None)
        return found or join(self.spelled(parent(path)), path.rpartition("/")[2])

    def _table(self, path):
        return self.state_files if path.startswith(STATE) else self.files

    def _get(self, path):
        """Return an entry or ``None``, or raise the error of a lookup of its directory."""
        files = self._table(path)
        if path and path != STATE:
            directory = files.get(parent(path)) or self._get(parent(path)) or _fail(errno.ENOENT)
            if directory.content is not None:
                _fail(errno.ENOTDIR)
        return files.get(path)

    def _touch(self, *paths):
        for path in paths:
            if (file := self.files.get(path)) is not None:
                self.files[path] = file._replace(ctime=next(self._clock))

    def create(self, path, content, is_private=False, origin=None):
        used = {file.inode for files in (self.files, self.state_files) for file in files.values()}
        now = next(self._clock)
        inode = next(each for each in count(1) if each not in used)
        self.has_had.add(content is None or sha256(content))
        self._table(path)[path] = File(inode, content, now, now, is_private, origin, birth=now)
        self._touch(parent(path))

    def edit(self, path, content, keeps_mtime=False):
        file, now = self.files[path], next(self._clock)
        self.has_had.add(sha256(content))
        self.files[path] = file._replace(content=content, mtime=file.mtime if keeps_mtime else now, ctime=now)

    def _take(self, path):
        files = self._table(path)
        self._touch(parent(path))
        if files[path].content is not None:
            return {"": files.pop(path)}
        return {each[len(path) :]: files.pop(each) for each in list(files) if is_within(each, path)}

    def _put(self, path, taken):
        self._table(path).update({path + suffix: file for suffix, file in taken.items()})
        self._touch(path, parent(path))

    def rename(self, source, target):
        self._put(target, self._take(source))

    def remove(self, path):
        self._take(path)

    def receive(self, path, content, is_private, origin):
        self._step(path)
        if self.is_full:
            _fail(errno.ENOSPC)
        self.create(path, content, is_private, origin)

    def open(self, path, is_upload=False):
        self._step(path, is_write=is_upload)
        file = self._get(self.spelled(path)) or _fail(errno.ENOENT)
        if file.content is None:
            _fail(errno.EISDIR)
        return file if file.is_readable else _fail(errno.EACCES)

    def locate(self, path):
        return path

    def check(self):
        pass

    def stable_before(self):
        return 2**62, 2**62

    def list(self, path):
        self._step(path)
        path = self.spelled(path)
        directory = self._get(path) or _fail(errno.ENOENT)
        if directory.content is not None:
            _fail(errno.ENOTDIR)
        if not directory.is_readable:
            _fail(errno.EACCES)
        start = len(path) + bool(path)
        children = {
            each[start:]: _entry(file) for each, file in self.files.items() if each and parent(each) == path
        }
        return directory.ctime, children

    def status(self, path):
        self._step(path)
        file = self._table(path).get(self.spelled(path))
        return file and _entry(file)

    def identify(self, path, entry):
        file = self._table(path).get(self.spelled(path))
        if self.has_births and file is not None and file.inode == entry.inode:
            return file.birth
        return 0 if entry.digest == DIRECTORY else weak_identity(entry)

    def digest(self, path):
        return sha256(self.open(path).content)

    def is_being_written(self, path):
        return False

    def seal(self, path, replaced, is_private):
        self._step(replaced or path)

    def move(self, source, target):
        self._step(target if source.startswith(STATE) else source, is_write=True)
        source, target = self.spelled(source), self.spelled(target)
        if self._get(source) is None:
            _fail(errno.ENOENT)
        if self._get(target) is not None:
            _fail(errno.EEXIST)
        self.rename(source, target)
        self._changed(source if target.startswith(STATE) else target)

    def exchange(self, first, second):
        self._step(second, is_write=True)
        second = self.spelled(second)
        if self._get(first) is None or self._get(second) is None:
            _fail(errno.ENOENT)
        one, other = self._take(first), self._take(second)
        self._put(first, other)
        self._put(second, one)
        self._changed(second)

    def mkdir(self, path, is_private=False):
        self._step(path)
        path = self.spelled(path)
        if self._get(path) is not None:
            _fail(errno.EEXIST)
        if self.is_full:
            _fail(errno.ENOSPC)
        self.create(path, None, is_private)
        self._changed(path)

    def rmdir(self, path):
        self._step(path)
        path = self.spelled(path)
        if (self._get(path) or _fail(errno.ENOENT)).content is not None:
            _fail(errno.ENOTDIR)
        if any(each.startswith(f"{path}/") for each in self._table(path)):
            _fail(errno.ENOTEMPTY)
        self._take(path)
        self._changed(path)

    def unlink(self, path):
        self._step(path)
        self._take(path)

    def space(self):
        return 10**9, 10**9

    def _changed(self, path):
        self._is_noted = True
        self._step(path, is_change=True)

    def note(self, path):
        self._is_noted = True

    def flush(self):
        self._step("")
        if self._is_noted:
            self._is_noted = False
            self.sync_all()


def _entry(file):
    digest = DIRECTORY if file.content is None else UNMEASURED
    return LocalEntry(digest, file.inode, file.is_private, size_of(file.content), file.mtime, file.ctime)


class MemoryStore:
    """
    The committed tables of a sync.

    :param before_save: called with the tables. It can raise.
    """

    def __init__(self, before_save):
        self._before_save = before_save
        self.tables = {}

    def load(self, table):
        return self.tables.get(table, {}).items()

    def save(self, tables):
        self._before_save(tables)
        for name, table in tables.items():
            self.tables[name] = dict(table)
