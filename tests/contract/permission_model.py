"""
A model of the permission rules, written from the manual, and a seeded run that compares a file system with it.

The model shares no code with ``callfs.permissions``. It evaluates each rule recursively, on a dictionary of paths.
"""

import posixpath
import random
from dataclasses import dataclass, field

from msgspec.structs import replace

from callfs.errors import (
    BadRequest,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    NotADirectory,
    NotAFile,
    ParentNotADirectory,
    PermissionDenied,
    PreconditionFailed,
)
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.grants import change_grants
from callfs.fs.types import MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.system_attributes import IMPLICIT, with_attribute
from callfs.model import Level, Preconditions, Principal
from tests.support.engine import as_write

NONE, READ, APPEND, WRITE, MANAGE = Level
REFUSALS = (
    BadRequest,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    NotADirectory,
    NotAFile,
    ParentNotADirectory,
    PermissionDenied,
    PreconditionFailed,
)

ADMIN = Principal("root", is_admin=True)
USERS = (
    ADMIN,
    Principal("alice"),
    Principal("bob", groups=("team",)),
    Principal("carl", is_restricted=True, groups=("team",)),
    Principal("dora", is_restricted=True),
)
SUBJECTS = ("user:alice", "user:bob", "user:carl", "user:dora", "group:team", "anyone")
NAMES = ("a", "a.b", "b0")
"""In path order, ``a.b`` comes between ``a`` and the contents of ``a``."""


@dataclass
class Entry:
    is_directory: bool
    owner: str
    is_open: bool = True
    grants: dict = field(default_factory=dict)
    others_may_create: bool | None = None


def within(path, directory):
    return path == directory or path.startswith(directory.rstrip("/") + "/")


def lineage(path):
    return ["/"] if path == "/" else [*lineage(posixpath.dirname(path)), path]


def is_admin(who):
    return who.user == ADMIN.user


def owns(who, entry):
    return entry.owner == who.user or is_admin(who)


def owner_after_save(who, new, old):
    """Return the owner of a file that is moved over another. Nobody who becomes its owner learns a secret."""
    if not new.is_open and (old.is_open or new.owner not in (who.user, old.owner)):
        return new.owner
    return old.owner if owns(who, new if old.is_open else old) else new.owner


class Model:
    def __init__(self):
        self.entries = {"/": Entry(True, "root")}

    def tree(self, top):
        return [path for path in self.entries if within(path, top)]

    def passes(self, who, path):
        return self.entries[path].is_open or self.entries[path].owner == who.user

    def own_grant(self, who, path):
        subjects = ["anyone", f"user:{who.user}", *(f"group:{group}" for group in who.groups)]
        return max(self.entries[path].grants.get(subject, NONE) for subject in subjects)

    def granted(self, who, path):
        if is_admin(who):
            return MANAGE
        inherits = path != "/" and self.passes(who, path)
        return max(self.own_grant(who, path), self.granted(who, posixpath.dirname(path)) if inherits else NONE)

    def by_ownership(self, who, path):
        if who.is_restricted or not all(self.passes(who, each) for each in lineage(path)):
            return NONE
        if self.entries[path].owner == who.user:
            return MANAGE
        settings = [self.entries[each].others_may_create for each in lineage(path)]
        may_create = [True, *(each for each in settings if each is not None)][-1]
        return APPEND if self.entries[path].is_directory and may_create else READ

    def cap(self, who, path):
        return who.level if within(path, who.scope) else NONE

    def level(self, who, path):
        if path not in self.entries:
            return NONE
        return min(self.cap(who, path), max(self.by_ownership(who, path), self.granted(who, path)))

    def has_foreign(self, path):
        return any(self.entries[each].owner != self.entries[path].owner for each in self.tree(path))

    def may_delete(self, who, path):
        if path == "/" or path not in self.entries or self.cap(who, path) < WRITE:
            return False
        if path == who.scope and self.entries[path].is_directory:
            return False
        return self.by_ownership(who, path) == MANAGE or self.granted(who, posixpath.dirname(path)) >= WRITE

    def may_delete_tree(self, who, path):
        return self.may_delete(who, path) and (
            not self.has_foreign(path) or max(self.granted(who, each) for each in lineage(path)[-2:]) >= WRITE
        )

    def may_create(self, who, path):
        """Return whether the name could be added, with its missing parents, if it did not exist."""
        existing = [each for each in lineage(path)[:-1] if each in self.entries]
        parent, topmost = existing[-1], lineage(path)[len(existing)]
        level = max(self.by_ownership(who, parent), self.granted(who, parent))
        return self.entries[parent].is_directory and min(level, self.cap(who, topmost)) >= APPEND

    def listed(self, who):
        """Return the paths in a recursive listing of the root."""
        starts = [path for path in self.entries if self.own_grant(who, path) or path == who.scope]
        found = {each for path in starts if self.level(who, path) for each in lineage(path)}
        found |= {path for path in self.entries if self.level(who, posixpath.dirname(path))}
        return sorted(found - {"/"})

    def add(self, who, path, entry):
        for each in lineage(path)[:-1]:
            self.entries.setdefault(each, Entry(True, who.user))
        self.entries[path] = entry

    # Each operation returns whether it succeeds, and then applies it.

    def put(self, who, path, is_open):
        if path in self.entries:
            return not self.entries[path].is_directory and self.level(who, path) >= WRITE
        if allowed := self.may_create(who, path):
            self.add(who, path, Entry(False, who.user, is_open))
        return allowed

    def mkdir(self, who, path, is_open):
        if allowed := path not in self.entries and self.may_create(who, path):
            self.add(who, path, Entry(True, who.user, is_open))
        return allowed

    def touch(self, who, path):
        return self.level(who, path) >= WRITE

    def chmod(self, who, path, is_open):
        if self.level(who, path) < WRITE:
            return False
        entry = self.entries[path]
        is_owner = entry.owner == who.user or is_admin(who)
        if allowed := is_owner or self.level(who, path) == MANAGE or entry.is_open == is_open:
            entry.is_open = is_open
        return allowed

    def remove(self, who, path):
        if allowed := self.may_delete_tree(who, path):
            for each in self.tree(path):
                del self.entries[each]
        return allowed

    def may_destroy(self, who, path, has_foreign):
        granted = max(self.granted(who, each) for each in lineage(path)[-2:])
        return (
            min(self.cap(who, path), max(NONE if has_foreign else self.by_ownership(who, path), granted)) == MANAGE
        )

    def moves_out(self, who, path, target):
        """Return whether a move takes other users' entries out of their reach, or lets the mover destroy them."""
        old, new = lineage(path)[:-1], [each for each in lineage(target)[:-1] if each in self.entries]
        has_foreign = self.has_foreign(path)
        if old == new or (self.entries[path].owner == who.user and not has_foreign):
            return False
        user, arrived = next(each for each in USERS if each.user == who.user), posixpath.join(new[-1], "arrived")
        self.entries[arrived] = self.entries[path]
        gains_manage = self.may_destroy(user, arrived, has_foreign) and not self.may_destroy(
            user, path, has_foreign
        )
        del self.entries[arrived]
        return (
            gains_manage
            or any(not self.entries[each].is_open for each in new if each not in old)
            or any(self.entries[each].grants.keys() - {f"user:{who.user}"} for each in old if each not in new)
        )

    def move(self, who, path, target):
        if not self.may_delete(who, path) or within(target, path) or not self.may_create(who, target):
            return False
        if target in self.entries and (within(path, target) or not self.may_delete_tree(who, target)):
            return False
        gained = [each for each in lineage(target)[:-1] if each in self.entries and not within(path, each)]
        if any(self.entries[each].grants for each in gained) and not self.may_delete_tree(who, path):
            return False
        if self.moves_out(who, path, target) and not self.may_destroy(who, path, self.has_foreign(path)):
            return False
        entry, old = self.entries[path], self.entries.get(target)
        if old:
            if entry.is_open and not old.is_open and not (owns(who, entry) or self.level(who, path) == MANAGE):
                return False
            if not (old.is_directory or entry.is_directory) and self.level(who, target) >= WRITE:
                entry.owner = owner_after_save(who, entry, old)
            entry.is_open &= old.is_open
        for each in self.tree(target):
            del self.entries[each]
        moved = {target + each[len(path) :]: self.entries.pop(each) for each in self.tree(path)}
        self.add(who, target, moved[target])
        self.entries |= moved
        return True

    def remove_readable(self, who, path):
        return self.level(who, path) >= READ and self.remove(who, path)

    def move_readable(self, who, path, target):
        return self.level(who, path) >= READ and self.move(who, path, target)

    def may_manage(self, who, path):
        if self.level(who, path) < MANAGE or not self.entries[path].is_directory:
            return False
        return self.granted(who, path) == MANAGE or not self.has_foreign(path)

    def shares_as_owner(self, who, path):
        if self.level(who, path) != WRITE or who.level < MANAGE:
            return False
        entry = self.entries[path]
        return entry.is_directory and not entry.is_open and entry.owner == who.user

    def is_member(self, subject, path):
        """Return whether a subject's own grants reach a directory. This model's groups are not stored."""
        entry = self.entries[path]
        passes = path != "/" and (entry.is_open or subject == f"user:{entry.owner}")
        return subject in entry.grants or (passes and self.is_member(subject, posixpath.dirname(path)))

    def grant_as_owner(self, who, path, subject, level):
        grants = self.entries[path].grants
        if subject == "anyone" or max(level, grants.get(subject, NONE)) > WRITE:
            return False
        is_own = subject in (f"user:{who.user}", *(f"group:{group}" for group in who.groups))
        if level and (is_own or not self.is_member(subject, posixpath.dirname(path))):
            return False
        self.entries[path].grants = {name: each for name, each in (grants | {subject: level}).items() if each}
        return True

    def grant(self, who, path, subject, level):
        if self.shares_as_owner(who, path):
            return self.grant_as_owner(who, path, subject, level)
        if not self.may_manage(who, path):
            return False
        entry = self.entries[path]
        if subject == "anyone" and level:
            if not who.is_admin or level != READ:
                return False
            entry.others_may_create = False
        if level and self.granted(who, path) < MANAGE:
            entry.grants[f"user:{who.user}"] = MANAGE
        entry.grants = {name: each for name, each in (entry.grants | {subject: level}).items() if each}
        return True

    def set_others_may_create(self, who, path, value):
        if allowed := self.may_manage(who, path):
            self.entries[path].others_may_create = value
        return allowed


class Operations:
    """The model's operations on a real file system. Each returns whether it changed anything."""

    def __init__(self, filesystem):
        self.filesystem = filesystem

    def put(self, who, path, is_open):
        upload = as_write(b"x", max_size=1, declared_size=1, mode=0o644 if is_open else 0o600)
        return self.filesystem.session(who).write(path, *upload)

    async def mkdir(self, who, path, is_open):
        return (await self.filesystem.session(who).create_directory(path, mode=0o755 if is_open else 0o700)).created

    def touch(self, who, path):
        return self.filesystem.session(who).set_attributes(path, AttributeChanges(mtime=1))

    async def chmod(self, who, path, is_open):
        inode = await self.filesystem.session(ADMIN).stat_for_removal(path)
        mode = (0o755 if is_open else 0o700) & (0o777 if inode.is_directory else 0o666)
        return await self.filesystem.session(who).set_attributes(path, AttributeChanges(mode=mode))

    async def remove(self, who, path, **options):
        await self.filesystem.session(who).remove(path, recursive=True, **options)
        return True

    def move(self, who, path, target, **options):
        request = MoveRequest(source=path, destination=target, overwrite_tree=True, create_parents=True, **options)
        return self.filesystem.session(who).move(request)

    def remove_readable(self, who, path):
        return self.remove(who, path, preconditions=Preconditions(if_readable=True))

    def move_readable(self, who, path, target):
        return self.move(who, path, target, preconditions=Preconditions(if_readable=True))

    def grant(self, who, path, subject, level):
        return change_grants(self.filesystem.context, who, path, {subject: level})

    async def set_others_may_create(self, who, path, value):
        await self.filesystem.grants.set_others_may_create(who, path, value)
        return True


class Run:
    """One seeded history. A failure shows the steps that succeeded."""

    def __init__(self, filesystem, store, seed):
        self.filesystem, self.store, self.random = filesystem, store, random.Random(seed)
        self.model, self.operations, self.history = Model(), Operations(filesystem), [f"seed {seed}"]
        self.feed = ChangeFeed(store, None)

    def path(self):
        base = self.random.choice(sorted(self.model.entries))
        for _ in range(self.random.choice((0, 0, 0, 1, 1, 2)) or base == "/"):
            base = posixpath.join(base, self.random.choice(NAMES))
        return base

    def principal(self, near):
        user = self.random.choice(USERS)
        if self.random.random() < 0.65:
            return user
        scope = self.random.choice((*lineage(near), self.path()))
        return user.with_key("key", self.random.choice((READ, APPEND, WRITE, MANAGE)), scope)

    def step(self):
        choice, path = self.random.choice, self.path()
        is_open = self.random.random() < 0.7
        name, *arguments = choice(
            [("put", path, is_open), ("mkdir", path, is_open), ("move", path, self.path())] * 3
            + [("grant", choice((*lineage(path), path)), choice(SUBJECTS), choice(list(Level)))] * 4
            + [("touch", path), ("chmod", path, not is_open), ("chmod", path, is_open), ("remove", path)]
            + [("set_others_may_create", path, choice((True, False, None)))]
        )
        if name in ("remove", "move") and is_open:
            name += "_readable"
        return name, self.principal(path), arguments

    async def run(self, steps):
        try:
            for _ in range(steps):
                await self.apply(*self.step())
                await self.compare(self.principal(self.path()))
        except AssertionError as error:
            error.add_note("\n".join(self.history))
            raise

    async def apply(self, name, who, arguments):
        model, watcher = self.model, self.principal(arguments[0])
        if name.startswith("move") and arguments[0] == arguments[1]:
            return
        before, listed, cursor = await self.everything(), model.listed(watcher), await latest_cursor(self.store)
        user = next(each for each in USERS if each.user == who.user)
        protected = [
            entry
            for path, entry in model.entries.items()
            if entry.owner != user.user and not any(model.may_delete_tree(user, each) for each in lineage(path))
            if model.level(user, path) < WRITE
        ]
        try:
            succeeded = bool(await getattr(self.operations, name)(who, *arguments))
        except REFUSALS:
            succeeded = False
        assert succeeded == getattr(model, name)(who, *arguments), (name, who, arguments)
        after = await self.everything()
        if not succeeded:
            assert after == before
            return
        self.history.append(f"{name} {arguments} as {who.user}, {who.level.label} on {who.scope}")
        assert who.level >= APPEND
        if who.level == APPEND:
            assert before.items() <= after.items(), "an append key changed an existing entry"
        changed = {path for path, _ in before.items() ^ after.items()}
        assert all(within(path, who.scope) for path in changed), "a key reached beyond its path"
        for path, entry in model.entries.items():
            if any(entry is each for each in protected):
                assert model.level(user, path) < WRITE, f"{user.user} took over {path}"
        await self.check_feed(watcher, cursor, listed, arguments[0] if name == "put" else None)

    async def everything(self):
        # Creating a directory that exists makes it explicit, which only keeps S3 deletes from pruning it.
        inodes = [with_attribute(each, IMPLICIT, None) for each in await self.store.walk("/", limit=100_000)]
        return {each.path: (each.id, each.content_id, each.owner, each.mode, str(each.headers)) for each in inodes}

    async def check_feed(self, watcher, cursor, listed_before, written):
        events = (await self.feed.read(watcher, "/", cursor)).events
        named = {path for event in events for path in (event.path, event.old_path) if path}
        assert named <= {"/", watcher.scope, *listed_before, *self.model.listed(watcher)}, (watcher, events)
        if written is not None and self.model.level(watcher, posixpath.dirname(written)):
            assert written in named, (watcher, events)

    async def compare(self, who):
        model, filesystem = self.model, self.filesystem
        listed = model.listed(who)
        assert await self.listing(who, "/", recursive=True) == listed, who
        for path in (self.path(), self.random.choice(sorted(model.entries))):
            assert (await filesystem.session(who).access(path)).level_at(path) == model.level(who, path), (
                who,
                path,
            )
            children = [each for each in listed if posixpath.dirname(each) == path]
            try:
                inode = await filesystem.session(who).stat(path)
            except (FileNotFound, PermissionDenied) as error:
                inode = error
            if isinstance(inode, Exception):
                assert not model.level(who, path), (who, path)
                assert not children, (who, path)
                if within(path, who.scope) and path not in model.listed(replace(who, scope="/")):
                    assert isinstance(inode, FileNotFound), "a hidden entry must look like a missing one"
                continue
            is_awaited = (
                who.scope not in model.entries and within(who.scope, path) and model.may_create(who, who.scope)
            )
            assert model.level(who, path) or children or path == "/" or is_awaited, (who, path)
            if inode.is_directory:
                assert await self.listing(who, path, recursive=False) == children, (who, path)
            else:
                (await filesystem.session(who).open(path)).reader.close()

    async def listing(self, who, path, recursive):
        found, after, limit = [], "", self.random.choice((2, 5, 1000))
        while after is not None:
            page = await self.filesystem.session(who).list_page(path, recursive, after=after, limit=limit)
            found, after = [*found, *(each.path for each in page.entries)], page.after
        return found
