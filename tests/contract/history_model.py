"""
A seeded state machine for the history. Most commands come from an administrator, as with a stolen key.

The oracle is written from the manual. It follows each content by its ID, and knows the requested policies.
"""

import posixpath
import random

from msgspec.structs import replace

from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied
from callfs.ids import new_inode_id
from callfs.metadata.commands import (
    AttributeChanges,
    PostponeExpiry,
    Purge,
    PurgeReason,
    Restore,
    SetDirectory,
    TakeApart,
)
from callfs.metadata.history.items import (
    BY_EXPIRY,
    BY_PATH,
    UNFINISHED_ITEMS,
    is_unfinished,
    item_path,
    retained_of,
)
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import ROOT_INODE_ID, LocalPlacement, Principal
from tests.contract.permission_model import lineage, within
from tests.support.commands import ADMIN, NODE

SECOND = 1_000_000
USERS = (ADMIN, ADMIN, ADMIN, ADMIN, Principal("alice"), Principal("bob"))
NAMES = ("a", "a.b", "c")
OTHER = LocalPlacement("node-2")


def set_history(make, path, principal=ADMIN, unset=(), **fields):
    return SetDirectory(
        at=make.tick(), principal=principal, path=path, history=HistoryPolicy(**fields), unset_history=unset
    )


def restore(make, item, path=None, principal=ADMIN, **fields):
    path = path or retained_of(item).path
    return Restore(
        at=make.tick(),
        principal=principal,
        item=item.path,
        path=path,
        inode_id=new_inode_id(make.now, make.token_bytes),
        parent_ids=make.parent_ids(fields.get("destination") or path),
        **fields,
    )


def purge(make, *paths, reason=PurgeReason.REQUESTED, principal=ADMIN):
    return Purge(at=make.tick(), paths=paths, garbage_not_before_at=0, reason=reason, principal=principal)


async def all_inodes(store):
    """Return the live and the retained inodes by path."""
    found = await store.walk_below(ROOT_INODE_ID, limit=100_000)
    return {each.path[3:]: replace(each, path=each.path[3:]) for each in found}


def is_retained(path):
    return path.startswith("/\x01") and path.count("/") > 1


async def check_indexes(store):
    items = {
        path: retained_of(each)
        for path, each in (await all_inodes(store)).items()
        if is_retained(path) and path == item_path(path)
    }
    assert {each.value.path: retained_of(each.value) async for each in BY_PATH.read_all(store)} == items
    assert await store.count_records("history/", "history0") == len(items)
    expiries = [(each.value[0], int(each.name[:16], 16)) async for each in BY_EXPIRY.read_all(store)]
    assert sorted(expiries) == sorted((path, each.expires_at) for path, each in items.items())
    unfinished = [each.value.path async for each in BY_PATH.read_all(store) if is_unfinished(each.value)]
    assert [each.value async for each in UNFINISHED_ITEMS.read_all(store)] == sorted(unfinished)


def identity(file):
    return file.blob, file.content_type, file.mtime


class Run:
    def __init__(self, store, make, seed):
        self.store, self.make, self.random = store, make, random.Random(seed)
        self.log, self.applied = [f"seed {seed}"], set()
        self.inodes, self.written, self.inline = {}, {}, {}
        self.policies = {}
        """The fields that were set, by directory ID."""
        self.safe_until = {}
        """The time until which each content must survive, because it was in a firm directory."""

    def path(self):
        base = self.random.choice(["/", *(path for path in self.inodes if path[1] != "\x01")])
        for _ in range(self.random.choice((0, 0, 0, 1, 2)) or base == "/"):
            base = posixpath.join(base, self.random.choice(NAMES))
        return base

    def write(self, who):
        make = self.make
        make.tick()
        fields = self.random.choice(
            (
                make.small(make.token_bytes(5)),
                make.small(make.token_bytes(5)),
                {"blob": make.blob()},
                {"blob": make.replicated_blob(NODE, OTHER)},
                make.coded(NODE, OTHER, NODE),
            )
        )
        files = [path for path, each in self.inodes.items() if each.blob and not is_retained(path)]
        path = self.random.choice(files) if files and self.random.random() < 0.5 else self.path()
        return make.put(path, principal=who, **fields)

    def command(self):
        choice, make, who = self.random.choice, self.make, self.random.choice(USERS)
        hidden, flip = [path for path in self.inodes if is_retained(path)], lambda: self.random.random() < 0.5
        name = choice(
            ["write"] * 7 + ["remove", "move"] * 3 + ["policy", "restore"] * 3 + ["purge"] * 2 + ["other"]
        )
        if name == "remove":
            return make.remove(self.path(), principal=who, recursive=True, permanent=choice((False, False, True)))
        if name == "move":
            option = choice(("overwrite_tree", "overwrite_tree", "replace_directory"))
            return make.move(self.path(), self.path(), principal=who, create_parents=True, **{option: True})
        if name == "policy":
            path = choice(("/", "/a", "/a", "/a", self.path()))
            fields = {"keep": choice((0, 10, 40, 200, None)), "overwrites": choice((True, True, False, None))}
            firm = choice((True, True, False, None)) if path == "/a" else None
            return set_history(make, path, who, choice(((), (), ("firm",), ("keep", "firm"))), firm=firm, **fields)
        if name == "restore" and hidden:
            item = self.inodes[item_path(path := choice(hidden))]
            former = retained_of(item).path + path.removeprefix(item.path)
            return restore(make, item, former, who, destination=choice((None, None, self.path())), overwrite=flip())
        if name == "purge" and hidden:
            reason = choice((PurgeReason.EXPIRED, PurgeReason.EARLY, PurgeReason.REQUESTED))
            return purge(make, *self.random.choices(hidden, k=3), reason=reason, principal=who)
        if name == "other" and hidden:
            make.now += choice((0, 0, 30, 100)) * SECOND
            return choice(
                (
                    PostponeExpiry(at=make.tick(), item=item_path(choice(hidden)), expires_at=make.now),
                    make.move(path := self.path(), path, principal=ADMIN, attributes=AttributeChanges(owner="bob")),
                    make.remove(choice(hidden), principal=ADMIN, recursive=True),
                    make.move(choice(hidden), self.path(), principal=ADMIN),
                    make.put(choice(hidden), principal=ADMIN),
                )
            )
        return self.write(who)

    async def run(self, steps):
        make = self.make
        try:
            await self.step(make.make_directory("/a"))
            await self.step(set_history(make, "/", keep=100, overwrites=True))
            await self.step(set_history(make, "/a", keep=200, firm=True))
            for _ in range(steps):
                await self.step(self.command())
            await check_indexes(self.store)
            assert await self.store.verify() == []
            for content_id, file in self.files().items():
                if content_id in self.inline:
                    assert await self.store.get_content(file.blob.id) == self.inline[content_id]
            await self.check_nothing_leaked()
        except AssertionError as error:
            error.add_note("\n".join(self.log))
            raise

    def files(self):
        return {each.content_id: each for each in self.inodes.values() if each.blob}

    async def step(self, command):
        inodes, before = self.inodes, self.files()
        try:
            result = await self.store.apply(command)
        except BadRequest, Conflict, FileNotFound, PermissionDenied:
            assert await all_inodes(self.store) == inodes
            return
        self.log.append(repr(command))
        self.applied.add(type(command).__name__)
        self.inodes = await all_inodes(self.store)
        after = self.files()
        assert len(after) == sum(bool(each.blob) for each in self.inodes.values()), "content was duplicated"
        for content_id in before.keys() - after.keys():
            assert self.safe_until.get(content_id, 0) <= command.at, f"protected {before[content_id].path} is gone"
            assert self.may_destroy(command, result, before[content_id].path, inodes), before[content_id].path
        if hasattr(command, "content_id"):
            self.written[command.content_id] = identity(after[command.content_id])
            if command.content:
                self.inline[command.content_id] = command.content
        assert all(identity(file) == self.written[content_id] for content_id, file in after.items())
        if isinstance(command, SetDirectory):
            policy = self.policies.setdefault(result.id, {})
            policy |= dict.fromkeys(command.unset_history)
            policy |= {
                name: v
                for name in ("keep", "overwrites", "firm")
                if (v := getattr(command.history, name)) is not None
            }
        for content_id, file in after.items():
            policy = self.policies.get(self.inodes[lineage(file.path)[1]].id, {})
            if policy.get("firm"):
                until = command.at + policy["keep"] * SECOND
                self.safe_until[content_id] = max(self.safe_until.get(content_id, 0), until)

    def may_destroy(self, command, result, path, inodes):
        """Return whether a command may end the content at a path, apart from firm retention."""
        if isinstance(command, Purge):
            is_expired = retained_of(inodes[item_path(path)]).expires_at <= command.at
            is_named = any(within(path, each) for each in result.paths)
            return is_named and (is_expired or command.reason is not PurgeReason.EXPIRED)
        if isinstance(command, Restore) or is_retained(path):
            return False
        if getattr(command, "permanent", False) is True:
            return within(path, command.path)
        ids = [ROOT_INODE_ID, *(inodes[each].id for each in lineage(path)[1:])]

        def inherited(name):
            values = [self.policies.get(each, {}).get(name) for each in ids]
            return next((value for value in reversed(values) if value is not None), None)

        return not inherited("keep") or (hasattr(command, "content_id") and not inherited("overwrites"))

    async def check_nothing_leaked(self):
        """Every blob is either referenced or queued for deletion, and never both."""
        while (await self.store.apply(TakeApart(at=self.make.tick(), garbage_not_before_at=0))).count:
            pass
        garbage = [await self.store.garbage(2**62, "localfs", node.instance_id, 100_000) for node in (NODE, OTHER)]
        gone = [blob for content_id, (blob, *_) in self.written.items() if content_id not in self.files()]
        expected = [piece.id for blob in gone for piece in blob.stored_blobs()]
        assert sorted(entry.blob.id for page in garbage for entry in page) == sorted(expected)
