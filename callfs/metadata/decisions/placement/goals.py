"""The rules by which writes, moves and walks resolve a file's goal."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, ContentMoved
from callfs.metadata.commands import CreateFile, Purged, PutFile, UpdateGoal
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.storage.layout import Layout
from callfs.metadata.storage.policy import StoragePolicy, policy_of
from callfs.metadata.storage.stored import (
    COPIES,
    Goal,
    Stored,
    implied_goal,
    is_redundant,
    recorded,
    shard_counts,
    stored_of,
    with_stored,
    written_at,
)
from callfs.metadata.storage.topology import NO_TOPOLOGY, Topology, topology_of
from callfs.metadata.storage.walks import WALKS, restart
from callfs.model import INLINE, Inode

_PLAIN = Goal()
_MAX_WALKS_READ = 100


def with_written_goal(
    command: CreateFile | PutFile, inode: Inode, old: Inode | None, ancestors: Sequence[Inode]
) -> Inode:
    """
    Return a written file with the goal of its new content.

    :raises callfs.errors.ContentMoved: the content is not stored as the policy requires.
    """
    blob, topology = command.blob, topology_of(ancestors[0])
    if blob.placement == INLINE:
        return with_stored(inode, None) if inode.headers else inode  # the replaced content may have been marked
    if command.goal is None and topology is NO_TOPOLOGY:
        return with_stored(inode, None)
    policy = policy_of(ancestors)
    replaced = None if old is None else recorded(old)
    is_plain = command.is_guess and command.goal == _PLAIN and not (replaced or policy.shards)
    if is_plain and topology.is_single_node and not topology.forgotten:
        return inode  # the common small write
    requested = command.goal or implied_goal(blob)
    goal = policy.goal_of_write(requested, None if old is None else stored_of(old).goal, blob.size)
    if command.is_guess and (goal.form != COPIES or topology.target(goal.survive or 0)):
        raise ContentMoved(f"the policy of {command.path} requires more than a single copy")
    if command.goal is not None:
        _check_layout(command.path, Layout.of(blob), goal, topology.required(policy), topology)
    return _with_needed(inode, Stored(goal), topology)


def _check_layout(path: str, layout: Layout, goal: Goal, required: int, topology: Topology) -> None:
    if not layout.intact.keys().isdisjoint(topology.forgotten):
        raise ContentMoved(f"a node that holds the new content of {path} has been forgotten; try again")
    is_exempt = goal.is_pinned and shard_counts(layout.form) is not None
    if required and not is_exempt and layout.tolerance(topology.zone_of) < required:
        raise ContentMoved(f"the new content of {path} has less redundancy than its policy requires; try again")


def _with_needed(inode: Inode, stored: Stored, topology: Topology) -> Inode:
    assert inode.blob is not None
    return with_stored(inode, None if topology.is_single_node and is_redundant(stored, inode.blob) else stored)


def with_current_goal(
    inode: Inode, policy: StoragePolicy, topology: Topology, at: int, stored: Stored | None = None
) -> Inode:
    """
    Return a file with the goal that a policy gives it at ``at``. Any other inode is returned unchanged.

    :param stored: the value to start from, if not the file's own.
    """
    if inode.blob is None or inode.blob.placement == INLINE:
        return inode
    stored = stored or stored_of(inode)
    age = at - written_at(inode) if policy.s3_after else 0
    return _with_needed(inode, replace(stored, goal=policy.goal(stored.goal, inode.size, age)), topology)


def moved_goals(
    facts: Facts, moved: Inode, source: Sequence[Inode], destination: Sequence[Inode], at: int
) -> tuple[Inode, tuple[Effect, ...]]:
    """
    Update the goal of a moved file, or request a walk of a moved directory if it needs one.

    :param source: the old ancestors, root first. ``destination`` holds the new ones.
    """
    topology, policy = topology_of(source[0]), policy_of(destination)
    if topology is NO_TOPOLOGY:
        return moved, ()
    if not moved.is_directory:
        updated = with_current_goal(moved, policy, topology, at)
        return updated, () if updated is moved else reindex(moved, updated)
    if policy == policy_of(source):
        # The directory could move behind the cursor of a walk that has not reached it yet.
        walked = {walk.name for walk in WALKS.scan(facts, limit=_MAX_WALKS_READ)}
        if len(walked) < _MAX_WALKS_READ and walked.isdisjoint(ancestor.id for ancestor in source):
            return moved, ()
    return moved, restart(WALKS, moved.id, at)


def chain_of(facts: Facts, inode: Inode) -> Sequence[Inode]:
    """Return the inodes along a file's path. A file that is nested too deeply for a path follows the root."""
    return facts.chain(inode.path if inode.path.startswith(paths.ROOT) else paths.ROOT)


def update_goal(command: UpdateGoal, facts: Facts) -> Decision:
    """Decide :class:`UpdateGoal`."""
    inode = facts.inode(command.inode_id)
    if inode is None or inode.blob is None:
        return Decision(Purged(0))
    if command.path.startswith(paths.ROOT) and inode.path != command.path:
        raise Conflict("the file was moved concurrently")
    stored = stored_of(inode)
    if command.replica is not None:
        stored = replace(stored, goal=replace(stored.goal, replica=command.replica))
    chain = chain_of(facts, inode)
    updated = with_current_goal(inode, policy_of(chain), topology_of(chain[0]), command.at, stored)
    if updated == inode:
        return Decision(Purged(0))
    updated = replace(updated, generation=inode.generation + 1)
    return Decision(Purged(1), (ChangeInode(updated), *reindex(inode, updated)))
