"""A server in memory, with the conditions, permissions, feed and epochs of the real one, and its client."""

import hashlib
import io
from datetime import UTC, datetime
from functools import cache
from itertools import count
from types import SimpleNamespace
from typing import NamedTuple

from callfs import client as api
from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.background import MIN_BYTES

ROOT = "/r"
REFUSED_NAME = "bad"
_PAGE = 3
_TIME = datetime(2027, 1, 1, tzinfo=UTC)


@cache
def sha256(content):
    return hashlib.sha256(content).digest()


def size_of(content):
    """Return the size that a file stands for. One in three is large."""
    return MIN_BYTES if content and content[-1] % 3 == 0 else 1


def is_within(path, directory):
    return path == directory or path.startswith(f"{directory}/") or not directory


def fail(kind):
    raise kind(kind.__name__, code=kind.code)


class Node(NamedTuple):
    """An entry. The content of a directory is ``None``."""

    id: int
    content: bytes | None
    etag: str | None
    owner: str
    is_private: bool = False
    has_grant: bool = False
    has_checksum: bool = True


class Event(NamedTuple):
    kind: str
    path: str
    old_path: str | None
    is_directory: bool
    etag: str | None
    time: datetime = _TIME


class Entry(NamedTuple):
    path: str
    is_directory: bool
    is_private: bool
    owner: str
    etag: str | None
    sha256: bytes | None
    size: int
    is_lost: bool = False


class MemoryServer:
    """
    The tree below the synced directory, by relative path.

    :param is_shared: whether that directory is a share of Alice and Bob, rather than Alice's home.
    """

    def __init__(self, is_shared):
        self.is_shared = is_shared
        self.users = ("alice", "bob") if is_shared else ("alice",)
        self._numbers = count(1)
        self.nodes = {}
        self.feed = []
        """For each change, what each user sees of it."""
        self.trimmed = 0
        self.epochs = {0: 0}
        """The position at which each epoch began."""
        self.trash = set()
        self.has_had = set()
        """The digests of all content that was ever on it."""
        self.is_full = False
        self.is_revoked = False

    def entries(self):
        return {path: node.content for path, node in self.nodes.items()}

    def may_read(self, user, path):
        """Return whether a user can read the deepest existing entry on the way to a path."""
        return not any(
            (node := self.nodes.get(each)) and node.is_private and node.owner != user for each in lineage(path)
        )

    def is_public(self, path):
        """Return whether people other than the owner can read an entry."""
        for each in lineage(path):
            if (node := self.nodes.get(each)) and (node.has_grant or node.is_private):
                return node.has_grant
        return self.is_shared

    def is_withheld(self, path):
        return any(
            each in self.nodes and self.nodes[each].is_private and self.is_public(parent(each))
            for each in lineage(path)
        )

    def _log(self, kind, path, node, old_path=None, saw=()):
        views = {}
        for user in self.users:
            sees, is_directory = self.may_read(user, parent(path)), node.content is None
            if old_path is None or (sees and user in saw):
                if sees:
                    views[user] = Event(kind, path, old_path, is_directory, node.etag)
            elif sees:
                views[user] = Event("rescan" if is_directory else "created", path, None, is_directory, node.etag)
            elif user in saw:
                views[user] = Event("deleted", old_path, None, is_directory, node.etag)
        self.feed.append(views)

    def make_parents(self, path, user):
        missing = [each for each in lineage(parent(path)) if each and each not in self.nodes]
        if any(each in self.nodes and self.nodes[each].content is not None for each in lineage(parent(path))):
            fail(api.ParentNotADirectory)
        for each in reversed(missing):
            self.mkdir(each, user)

    def mkdir(self, path, user="alice", is_private=False):
        node = self.nodes[path] = Node(next(self._numbers), None, None, user, is_private)
        self._log("created", path, node)

    def write(self, path, content, user="alice", is_private=False, has_checksum=True):
        old, etag = self.nodes.get(path), f'"{next(self._numbers)}"'
        self.has_had.add(sha256(content))
        if old is None:
            node = Node(next(self._numbers), content, etag, user, is_private, has_checksum=has_checksum)
        else:
            self.trash.add(old.content)
            node = old._replace(content=content, etag=etag, has_checksum=has_checksum)
        self.nodes[path] = node
        self._log("created" if old is None else "modified", path, node)
        return node

    def remove(self, path):
        self._log("deleted", path, self.nodes[path])
        self.trash.update(self.nodes.pop(each).content for each in list(self.nodes) if is_within(each, path))

    def rename(self, source, target):
        if target in self.nodes:
            self.remove(target)
        saw = [user for user in self.users if self.may_read(user, parent(source))]
        for each in [each for each in self.nodes if is_within(each, source)]:
            self.nodes[target + each[len(source) :]] = self.nodes.pop(each)
        self._log("moved", target, self.nodes[target], source, saw)

    def change(self, path, **fields):
        node = self.nodes[path] = self.nodes[path]._replace(**fields)
        self._log("rescan" if node.content is None else "attributes", path, node)

    def set_revoked(self, is_revoked):
        self.is_revoked = is_revoked
        self.feed.append({} if is_revoked else dict.fromkeys(self.users, Event("rescan", "", None, True, None)))

    def restart(self):
        self.epochs[next(self._numbers)] = len(self.feed)

    def snapshot(self):
        return dict(self.nodes), list(self.feed), dict(self.epochs), self.trimmed, self.is_revoked

    def restore(self, snapshot):
        nodes, feed, epochs, self.trimmed, self.is_revoked = snapshot
        self.nodes, self.feed, self.epochs = dict(nodes), list(feed), dict(epochs)
        self.restart()

    def roll_back(self, snapshot):
        """Return to the earlier files by ordinary changes. Private entries stay private."""
        earlier = snapshot[0]
        for path in sorted(self.nodes, reverse=True):
            if path not in earlier or (earlier[path].content is None) != (self.nodes[path].content is None):
                self.remove(path)
        for path, node in sorted(earlier.items()):
            if node.content is None and path not in self.nodes:
                self.mkdir(path, node.owner, node.is_private)
            elif node.content is not None and (path not in self.nodes or self.nodes[path].content != node.content):
                self.write(path, node.content, node.owner, node.is_private)


class MemoryClient:
    """The methods of the client that a sync uses. The laptop's ``request`` lets other things happen."""

    url = "https://files.example"
    _origin = SimpleNamespace(is_answering=lambda: False)

    def __init__(self, server, laptop, user):
        self._server = server
        self._laptop = laptop
        self._user = user

    def _begin(self, absolute, if_private=None, is_write=False):
        path = absolute[len(ROOT) + 1 :].rstrip("/")
        self._laptop.request(path, is_write)
        server = self._server
        if server.is_revoked or not server.may_read(self._user, parent(path)):
            fail(api.PermissionDenied)
        self._check_private(if_private)
        return path, server.nodes.get(path)

    def _check_private(self, if_private):
        if if_private not in (None, ROOT):
            node = self._server.nodes.get(if_private[len(ROOT) + 1 :])
            if node is None or not node.is_private:
                fail(api.PreconditionFailed)

    def _readable(self, absolute, is_download=False):
        path, node = self._begin(absolute, is_write=is_download)
        if path and node is None:
            fail(api.FileNotFound)
        if not self._server.may_read(self._user, path):
            fail(api.PermissionDenied)
        return path, node

    def _entry(self, path, node):
        has_digest = node.content is not None and node.has_checksum and self._server.may_read(self._user, path)
        digest = sha256(node.content) if has_digest else None
        return Entry(
            f"{ROOT}/{path}",
            node.content is None,
            node.is_private,
            node.owner,
            node.etag,
            digest,
            size_of(node.content),
        )

    def access(self, absolute, links=True):
        path, _ = self._readable(absolute)
        return SimpleNamespace(
            type="directory",
            level="write",
            user=self._user,
            private=[] if self._server.is_shared else [SimpleNamespace(path=ROOT)],
            others_level="read" if self._server.is_public(path) else "none",
            grants=(),
            owners=(),
            links=(),
        )

    def me(self):
        return SimpleNamespace(path="/", user=self._user, key_id=None)

    def policy(self, absolute):
        self._readable(absolute)
        return SimpleNamespace(effective_history={"keep": 3600, "overwrites": True})

    def history(self, absolute, recursive):
        return []

    def changes(self, absolute, cursor, wait_seconds, rescan):
        self._laptop.request("")
        server, user = self._server, self._user
        epoch, end = next(reversed(server.epochs)), len(server.feed)
        own_epoch, position = (epoch, end) if cursor is None else map(int, cursor.split("."))
        if cursor is None and server.is_revoked:
            fail(api.PermissionDenied)
        if not self.is_valid(own_epoch, position):
            fail(api.CursorExpired)
        self._laptop.has_read_feed()
        if position < server.trimmed:
            events, stop = [Event("rescan", "", None, True, None)], end
        else:
            stop = min(end, position + _PAGE)
            events = [
                views[user] for views in server.feed[position:stop] if user in views and not server.is_revoked
            ]
        changes = [
            each._replace(path=f"{ROOT}/{each.path}", old_path=each.old_path and f"{ROOT}/{each.old_path}")
            for each in map(self._still_visible, events)
            if each is not None
        ]
        return SimpleNamespace(changes=changes, cursor=f"{epoch}.{stop}", more=stop < end, epoch=str(epoch))

    def is_valid(self, epoch, position):
        epochs = self._server.epochs
        ends = dict(zip(epochs, [*epochs.values(), len(self._server.feed)][1:], strict=True))
        return position <= ends.get(epoch, -1)

    def _still_visible(self, event):
        """Hide what happened in directories that the reader can no longer list."""
        sees = self._server.may_read(self._user, parent(event.path))
        if event.old_path is None:
            return event if sees else None
        if not self._server.may_read(self._user, parent(event.old_path)):
            return (
                event._replace(kind="rescan" if event.is_directory else "created", old_path=None) if sees else None
            )
        return event if sees else event._replace(kind="deleted", path=event.old_path, old_path=None)

    def stat(self, absolute):
        return self._entry(*self._readable(absolute))

    def list(self, absolute, recursive, details):
        server, after = self._server, ""
        while True:
            path, node = self._readable(absolute)
            if path and node.content is not None:
                fail(api.NotADirectory)
            page = sorted(
                each
                for each in server.nodes
                if each > after
                and (is_within(parent(each), path) if recursive else parent(each) == path)
                and server.may_read(self._user, parent(each))
            )
            yield from [self._entry(each, server.nodes[each]) for each in page[:_PAGE]]
            if len(page) <= _PAGE:
                return
            after = page[_PAGE - 1]

    def _file(self, absolute):
        path, node = self._readable(absolute, is_download=True)
        if node.content is None:
            fail(api.NotAFile)
        return self._entry(path, node), node

    def download(self, absolute, target, private, progress):
        entry, node = self._file(absolute)
        self._laptop.disk.receive(target, node.content, private, node.id)
        return entry

    def open(self, absolute):
        entry, node = self._file(absolute)
        file = _Download(node.content)
        file.entry = entry
        return file

    def upload(self, source, absolute, overwrite, if_match, sha256, readers, if_private, progress):
        file = self._laptop.disk.open(source, is_upload=True)
        path, node = self._begin(absolute, if_private, is_write=True)
        server = self._server
        self._check_name(path)
        if not server.may_read(self._user, path):
            fail(api.PermissionDenied)
        if (node is not None and not overwrite) or (if_match and (node is None or node.etag != if_match)):
            fail(api.PreconditionFailed)
        if node is not None and node.content is None:
            fail(api.NotAFile)
        if sha256 not in (None, hashlib.sha256(file.content).digest()):
            fail(api.ChecksumMismatch)
        if server.is_full:
            fail(api.QuotaExceeded)
        server.make_parents(path, self._user)
        node = server.write(path, file.content, self._user, is_private=readers is not None)
        self._laptop.has_uploaded(path, file, node)
        self._laptop.respond(path)
        return node

    def _check_name(self, path):
        if REFUSED_NAME in path.split("/"):
            fail(api.InvalidPath)

    def mkdir(self, absolute, private, if_private):
        path, node = self._begin(absolute, if_private)
        self._check_name(path)
        if node is None:
            self._server.make_parents(path, self._user)
            self._server.mkdir(path, self._user, private)
        elif node.content is not None:
            fail(api.FileAlreadyExists)
        self._laptop.respond(path)

    def _mkdir_from_closed(self, absolute, if_private):
        self.mkdir(absolute, True, if_private)

    def _removable(self, absolute, if_match, if_readable):
        path, node = self._begin(absolute, is_write=True)
        if node is None:
            fail(api.FileNotFound)
        if absolute.endswith("/") and node.content is not None:
            fail(api.NotADirectory)
        if (if_match and node.etag != if_match) or (if_readable and not self._server.may_read(self._user, path)):
            fail(api.PreconditionFailed)
        return path

    def move_and_report(self, source, absolute, if_match, if_readable, if_private):
        server, path, target = (
            self._server,
            self._removable(source, if_match, if_readable),
            absolute[len(ROOT) + 1 :],
        )
        self._check_name(target)
        self._check_private(if_private)
        if not server.may_read(self._user, parent(target)):
            fail(api.PermissionDenied)
        if target in server.nodes:
            fail(api.FileAlreadyExists)
        server.make_parents(target, self._user)
        self._laptop.check_may_remove(path, is_seen_required=parent(path) != parent(target))
        self._laptop.check_may_move(path, target)
        server.rename(path, target)
        self._laptop.world.moved_on_server(path, target)
        self._laptop.respond(path)
        return api.Moved()

    def remove(self, absolute, if_match, if_readable):
        path = self._removable(absolute, if_match, if_readable)
        if any(each.startswith(f"{path}/") for each in self._server.nodes):
            fail(api.DirectoryNotEmpty)
        self._laptop.check_may_remove(path)
        self._laptop.world.leaves_server(path)
        self._server.remove(path)
        self._laptop.respond(path)


class _Download(io.BytesIO):
    pass
