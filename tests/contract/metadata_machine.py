"""
The same random commands for a store and for a plain dict: same results, same refusals, same state.
"""

from collections.abc import Callable
from typing import Any

import msgspec
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule, run_state_machine_as_test
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread, deferToThread

from callfs.errors import CallFSError
from callfs.metadata.commands import (
    AttributeChanges,
    Command,
    Condemn,
    DropGarbage,
    Remove,
    Removed,
    TakeApart,
)
from callfs.metadata.interfaces import IMetadataStore, StoredFile
from callfs.model import (
    INLINE,
    Inode,
    LocalPlacement,
    Placement,
    Preconditions,
    Principal,
    S3Placement,
)
from tests.contract.metadata_base import StoreTests
from tests.contract.metadata_model import MetadataModel
from tests.support.commands import Commands
from tests.tiers import sized

NAMES = st.sampled_from(["a", "a", "a", "a", "a!", "a!", "a0", "A", "%", "é"])
"""Mostly the same, so that commands meet."""
PATHS = st.lists(NAMES, min_size=0, max_size=4).map(lambda names: "/" + "/".join(names))
USERS = st.sampled_from([Principal("alice"), Principal("bob"), Principal("root", is_admin=True)])
PLACES = st.sampled_from([LocalPlacement("node-1"), LocalPlacement("node-1"), S3Placement(), INLINE])
SHARD_PLACES = st.sampled_from([LocalPlacement("node-1"), S3Placement()])
CONDITIONS = st.sampled_from(["none", "none", "none", "any", "nothing", "current", "stale"])


class MetadataMachine(RuleBasedStateMachine):
    """
    Runs in a thread of its own, the store on the reactor's.

    :cvar open_store: makes an empty store.
    """

    open_store: Callable[[], Deferred[IMetadataStore]]

    def __init__(self) -> None:
        super().__init__()
        self.store = self.call(type(self).open_store)
        self.model = MetadataModel(self.store.may_rewind)
        self.make = Commands()
        self.contents: dict[str, bytes] = {}

    def content(self, size: int, place: Placement) -> dict[str, Any]:
        """The fields of a command that writes a file."""
        if place != INLINE:
            blob = self.make.blob(size, place)
            return {"blob": blob}
        fields = self.make.small(self.make.token_bytes(size))
        self.contents[fields["blob"].id] = fields["content"]
        return fields

    def call[T](self, function: Callable[..., Deferred[T]], *args: Any) -> T:
        """Ask the store."""
        return blockingCallFromThread(reactor, function, *args)

    def files(self) -> list[Inode]:
        """Return the model's files in path order."""
        return [inode for inode in self.model.sorted_inodes() if inode.blob is not None]

    def conditions(self, kind: str, path: str) -> Preconditions:
        """Preconditions about what is at a path."""
        inode = self.model.inodes.get(path)
        current = inode.etag if inode is not None and inode.etag is not None else '"missing"'
        return {
            "none": Preconditions(),
            "any": Preconditions(if_match=("*",)),
            "nothing": Preconditions(if_none_match=("*",)),
            "current": Preconditions(if_match=(current,)),
            "stale": Preconditions(if_match=('"stale"',), if_none_match=(current,)),
        }[kind]

    def both(self, command: Command[Any]) -> None:
        """Give a command to store and model; the outcomes must be equal."""
        try:
            expected: Any = self.model.apply(command)
        except CallFSError as refusal:
            expected = type(refusal)
        try:
            actual: Any = self.call(self.store.apply, command)
        except CallFSError as refusal:
            actual = type(refusal)
        if isinstance(command, Remove) and isinstance(actual, Removed):
            actual = Removed(self.taken_apart(command) or actual.count)
        assert actual == expected, f"{command}\nstore: {actual}\nmodel: {expected}"

    def taken_apart(self, removal: Remove) -> int:
        """How many inodes went with a tree, in steps at the instant of its removal."""
        step = TakeApart(at=removal.at, garbage_not_before_at=removal.garbage_not_before_at, limit=3)
        total = count = self.call(self.store.apply, step).count
        while count == step.limit:
            count = self.call(self.store.apply, step).count
            total += count
        return total

    @rule(path=PATHS, principal=USERS, place=PLACES, condition=CONDITIONS)
    def create(self, path: str, principal: Principal, place: Any, condition: str) -> None:
        """Create a file."""
        conditions = self.conditions(condition, path)
        content = self.content(5, place)
        self.both(self.make.create(path, principal=principal, preconditions=conditions, **content))

    @rule(path=PATHS, principal=USERS, place=PLACES, condition=CONDITIONS, replicated=st.booleans())
    def put(
        self,
        path: str,
        principal: Principal,
        place: Any,
        condition: str,
        replicated: bool,
    ) -> None:
        """Create or replace a file."""
        content = self.content(6, place)
        if replicated and "content" not in content:
            content["blob"] = self.make.replicated_blob(content["blob"].placement, S3Placement())
        conditions = self.conditions(condition, path)
        self.both(self.make.put(path, principal=principal, preconditions=conditions, **content))

    @rule(path=PATHS, principal=USERS, places=st.lists(SHARD_PLACES, min_size=2, max_size=3), condition=CONDITIONS)
    def put_shards(self, path: str, principal: Principal, places: list[Any], condition: str) -> None:
        """Create or replace a file in shards."""
        conditions = self.conditions(condition, path)
        fields = self.make.coded(*places, size=6)
        self.contents[fields["blob"].id] = fields["content"]
        self.both(self.make.put(path, principal=principal, preconditions=conditions, **fields))

    @rule(data=st.data(), principal=USERS, place=SHARD_PLACES)
    def replace_shard(self, data: st.DataObject, principal: Principal, place: Any) -> None:
        """Put a new shard in the place of another, sometimes upon a view of the file that is past."""
        files = [inode for inode in self.model.inodes.values() if inode.blob is not None and inode.blob.shards]
        if not files:
            return
        inode = data.draw(st.sampled_from(sorted(files, key=lambda inode: inode.id)))
        assert inode.blob is not None
        old = data.draw(st.sampled_from(inode.blob.shards))
        shards = [self.make.shard(old.index, place) if each is old else each for each in inode.blob.shards]
        command = self.make.relocate(
            inode, msgspec.structs.replace(inode.blob, shards=tuple(shards)), principal=principal
        )
        self.both(command)
        if data.draw(st.booleans()):
            self.both(command)

    @rule(data=st.data(), principal=USERS, place=PLACES, keep=st.sampled_from(["none", "first", "all"]))
    def relocate(self, data: st.DataObject, principal: Principal, place: Any, keep: str) -> None:
        """Give a file other copies, sometimes upon a view of it that is past."""
        files = [inode for inode in self.model.inodes.values() if inode.blob is not None]
        if not files:
            return
        inode = data.draw(st.sampled_from(sorted(files, key=lambda inode: inode.id)))
        assert inode.blob is not None
        new = self.make.copy_of(inode.blob, place)
        keep = "none" if inode.blob.shards else keep
        first = msgspec.structs.replace(inode.blob, replicas=())
        blob = {
            "none": new,
            "first": msgspec.structs.replace(first, replicas=(new,)),
            "all": msgspec.structs.replace(new, replicas=(first, *inode.blob.replicas)[:3]),
        }[keep]
        command = self.make.relocate(inode, blob, principal)
        self.both(command)
        if data.draw(st.booleans()):
            self.both(command)

    @rule(path=PATHS, principal=USERS, condition=CONDITIONS)
    def make_directory(self, path: str, principal: Principal, condition: str) -> None:
        """Create a directory."""
        conditions = self.conditions(condition, path)
        self.both(self.make.make_directory(path, principal=principal, preconditions=conditions))

    @rule(path=PATHS, principal=USERS, recursive=st.booleans(), slash=st.booleans(), condition=CONDITIONS)
    def remove(self, path: str, principal: Principal, recursive: bool, slash: bool, condition: str) -> None:
        """Remove something."""
        self.both(
            self.make.remove(
                path,
                principal=principal,
                recursive=recursive,
                directory_expected=slash,
                preconditions=self.conditions(condition, path),
            )
        )

    @rule(
        source=PATHS,
        destination=PATHS,
        principal=USERS,
        overwrite=st.booleans(),
        create_parents=st.booleans(),
        mode=st.sampled_from([None, None, 0o600]),
        owner=st.sampled_from([None, None, "bob"]),
        condition=CONDITIONS,
    )
    def move(
        self,
        source: str,
        destination: str,
        principal: Principal,
        overwrite: bool,
        create_parents: bool,
        mode: int | None,
        owner: str | None,
        condition: str,
    ) -> None:
        """Move something, or change attributes."""
        self.both(
            self.make.move(
                source,
                destination,
                principal=principal,
                overwrite=overwrite,
                create_parents=create_parents,
                attributes=AttributeChanges(mode=mode, owner=owner),
                preconditions=self.conditions(condition, source),
            )
        )

    @precondition(lambda self: self.files())
    @rule(data=st.data(), principal=USERS, owner=st.sampled_from([None, "alice", "bob"]))
    def overwrite(self, data: st.DataObject, principal: Principal, owner: str | None) -> None:
        """Overwrite an existing file, which random paths rarely do. Then sometimes change its owner."""
        file = data.draw(st.sampled_from(self.files()))
        place = S3Placement() if file.blob.shards else file.blob.placement
        self.both(self.make.put(file.path, principal=principal, **self.content(6, place)))
        if owner is not None:
            changes = AttributeChanges(owner=owner)
            self.both(self.make.move(file.path, file.path, principal=principal, attributes=changes))

    @rule(data=st.data(), principal=USERS, late=st.booleans())
    def link(self, data: st.DataObject, principal: Principal, late: bool) -> None:
        """Issue a link for something that exists, and use some link."""
        inode: Inode = self.model.inodes[data.draw(st.sampled_from(sorted(self.model.inodes)))]
        self.both(self.make.issue_link(inode, principal=principal))
        if self.model.links:
            link = self.model.links[data.draw(st.sampled_from(sorted(self.model.links)))]
            fields = {"at": link.expires_at} if late else {}
            self.both(claim := self.make.claim_link(link.token_hash, **fields))
            self.both(self.make.settle(claim))

    @rule(count=st.integers(1, 3))
    def drop_garbage(self, count: int) -> None:
        """Take the oldest entries out of the garbage queue."""
        entries = self.call(self.store.garbage, 2**62, "s3", None, count)
        dropped = self.call(
            self.store.apply, DropGarbage(at=self.make.tick(), ids=tuple(entry.id for entry in entries))
        )
        assert (
            dropped.count == len(entries) == len({entry.blob.id for entry in entries} & self.model.garbage.keys())
        )
        for entry in entries:
            del self.model.garbage[entry.blob.id]

    @rule(data=st.data())
    def condemn(self, data: st.DataObject) -> None:
        """Condemn a stray blob, one that is named, and one in the queue."""
        known = sorted([*self.model.named(), *self.model.garbage])
        some = [data.draw(st.sampled_from(known))] if known else []
        self.both(Condemn(at=self.make.tick(), blob_ids=(self.make.blob().id, *some)))

    @invariant()
    def same_state(self) -> None:
        """Both have the same inodes and garbage."""
        root = self.call(self.store.get, "/")
        stored = [root, *self.call(self.store.walk, "/", "", None, 10_000)]
        assert stored == self.model.sorted_inodes()
        for inode in self.model.inodes.values():
            if inode.blob is not None and inode.blob.placement == INLINE:
                found = self.call(self.store.get_with_content, inode.path)
                assert found == StoredFile(inode, self.contents[inode.blob.id])
            if inode.blob is not None and inode.blob.shards:
                assert self.call(self.store.get_content, inode.blob.id) == self.contents[inode.blob.id]
        local = self.call(self.store.garbage, 2**62, "localfs", "node-1", 10_000)
        remote = self.call(self.store.garbage, 2**62, "s3", None, 10_000)
        assert {entry.blob.id: entry.not_before_at for entry in (*local, *remote)} == self.model.garbage

    def teardown(self) -> None:
        """The end of a run: the store finds itself sound."""
        for link in self.model.links.values():
            assert self.call(self.store.get_link, link.token_hash) == link
        assert self.call(self.store.verify) == []
        self.call(self.store.close)


class MachineContract(StoreTests):
    """Random commands."""

    machine = MetadataMachine
    machine_examples = 40

    def test_random_commands_do_what_a_dict_does(self) -> Deferred[None]:
        """Whatever comes in whatever order, the store gives the results, refusals and state of the model."""

        class Machine(self.machine):  # type: ignore[name-defined, misc]
            open_store = staticmethod(lambda: Deferred.fromCoroutine(self.open_store()))

        budget = settings(
            max_examples=sized(self.machine_examples // 2, self.machine_examples),
            stateful_step_count=30,
            deadline=None,
            derandomize=True,
            suppress_health_check=list(HealthCheck),
        )
        return deferToThread(run_state_machine_as_test, Machine, settings=budget)
