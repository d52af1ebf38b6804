"""
Decides, without I/O, who the users in a node's configuration are, given what the store remembers of earlier ones.

==========================================  =======================================================================
Change                                      Result
==========================================  =======================================================================
A user is missing                           Suspended on this node. Nothing is deleted.
A name returns with one of its keys         The same user
A name returns with only other keys         A successor, unless another node has had the name all along
A present user has another key              A rotation
A key moves in ``auth.api_keys``            It keeps its user.
An unknown key replaces one in that list    A rotation
Any other unknown key in that list          A new user, whose name nobody has had
==========================================  =======================================================================
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count

from msgspec.structs import replace

from callfs.account_rules import NUMBERED_PREFIX, is_numbered
from callfs.metadata.configured_users import ConfiguredUser

_MAX_DIGESTS = 1000
"""The number of a user's latest keys that are remembered. They must fit into one record."""

Digest = Callable[[bytes, str], bytes]
"""Returns the hash of a key, given a salt."""


@dataclass(frozen=True, kw_only=True)
class Memory:
    """
    What the store knows when a node loads a configuration.

    :param records: the remembered users, by name.
    :param node: the ID of that node.
    :param registered: the IDs of all nodes.
    :param active: those of them whose configuration still counts, including ``node``.
    :param unused_names: names for the new users of ``auth.api_keys``, at least one for each key.
    """

    records: Mapping[str, ConfiguredUser]
    node: str
    registered: Collection[str]
    active: Collection[str]
    unused_names: Sequence[str]


@dataclass(frozen=True, kw_only=True)
class Recognition:
    """
    The result for one configuration.

    :param owners: the user of each key in ``auth.api_keys``.
    :param records: the records that must be written, by name.
    :param successors: the names that now belong to somebody else, who must not inherit keys or links.
    :param dropped: the users whom this node lacks from now on.
    :param gone: those of them whom no other node has either.
    :param salt: the salt that the records share.
    """

    owners: Sequence[str]
    records: Mapping[str, ConfiguredUser]
    successors: Collection[str]
    dropped: Collection[str]
    gone: Collection[str]
    salt: bytes


def numbered_names(after: Iterable[str]) -> Iterator[str]:
    """Yield the names for keys in ``auth.api_keys`` whose numbers are higher than those of some users."""
    numbers = [int(name.removeprefix(NUMBERED_PREFIX)) for name in after if is_numbered(name)]
    return (f"{NUMBERED_PREFIX}{number}" for number in count(max(numbers, default=-1) + 1))


def is_new_node(records: Mapping[str, ConfiguredUser], node: str) -> bool:
    """Return whether the store remembers no configuration of a node. Every configuration has a user."""
    return not any(node in each.nodes for each in records.values())


def recognize(
    memory: Memory, named: Mapping[str, Sequence[str]], listed: Sequence[str], digest: Digest, new_salt: bytes
) -> Recognition:
    """
    Recognize the users in a configuration.

    :param named: the keys of the users who have names.
    :param listed: the keys in ``auth.api_keys``.
    :param new_salt: the salt of the first record. All records share it, so that each key is hashed only once.
    """
    salt = next((each.salt for each in memory.records.values()), new_salt)
    owners = _owners(memory, listed, digest)
    present = {name: list(keys) for name, keys in named.items()}
    for name, key in zip(owners, listed, strict=True):
        present.setdefault(name, []).append(key)
    positions = {name: position for position, name in enumerate(owners)}

    records, successors = {}, []
    blank = ConfiguredUser(salt=salt, digests=(), nodes=(), was_absent=False, position=0)
    for name, keys in present.items():
        old = memory.records.get(name, blank)
        digests = [digest(old.salt, key) for key in keys]
        if _is_gone(memory, old) and set(digests).isdisjoint(old.digests):
            successors.append(name)
            old = replace(old, digests=(), nodes=())
        records[name] = ConfiguredUser(
            salt=old.salt,
            digests=tuple(dict.fromkeys((*old.digests, *digests)))[-_MAX_DIGESTS:],
            nodes=tuple(sorted((*_other_nodes(memory, old), memory.node))),
            was_absent=False,
            position=positions.get(name, 0),
        )

    dropped = [name for name in _previous_users(memory) if name not in present]
    for name in dropped:
        old = memory.records[name]
        records[name] = replace(old, nodes=_other_nodes(memory, old), was_absent=True)

    unrecorded = tuple(sorted(_unrecorded_nodes(memory) - {memory.node}))
    outdated = {name: old for name, old in memory.records.items() if memory.node in old.unrecorded_nodes}
    records = {name: replace(each, unrecorded_nodes=unrecorded) for name, each in (outdated | records).items()}
    return Recognition(
        owners=owners,
        records={name: record for name, record in records.items() if record != memory.records.get(name)},
        successors=successors,
        dropped=dropped,
        gone=[name for name in dropped if _is_gone(memory, records[name])],
        salt=salt,
    )


def _is_gone(memory: Memory, record: ConfiguredUser) -> bool:
    # Inactive nodes alone prove nothing: a restart replaces all nodes that have no disk.
    return record.was_absent and not any(node in memory.active for node in record.nodes)


def _other_nodes(memory: Memory, record: ConfiguredUser) -> tuple[str, ...]:
    return tuple(node for node in record.nodes if node != memory.node and node in memory.registered)


def _unrecorded_nodes(memory: Memory) -> set[str]:
    """Return the nodes that are older than the store's memory, and have yet to record their first configuration."""
    if not any(record.nodes for record in memory.records.values()):
        return {memory.node, *memory.registered}
    return {node for record in memory.records.values() for node in record.unrecorded_nodes}


def _previous_users(memory: Memory) -> list[str]:
    """Return the users in this node's previous configuration. A new node continues that of the others."""
    if is_new_node(memory.records, memory.node):
        return [name for name, record in memory.records.items() if not record.was_absent]
    return [name for name, record in memory.records.items() if memory.node in record.nodes]


def _owners(memory: Memory, listed: Sequence[str], digest: Digest) -> list[str]:
    """Return the user of each key in ``auth.api_keys``."""
    records = {name: record for name, record in memory.records.items() if is_numbered(name)}
    salts = {record.salt for record in records.values()}
    by_digest = {each: name for name, record in records.items() for each in record.digests}
    known = [next(filter(None, (by_digest.get(digest(salt, key)) for salt in salts)), None) for key in listed]
    previous = [name for name in _previous_users(memory) if name in records and not records[name].was_absent]
    owners = _with_rotations(known, sorted(previous, key=lambda name: records[name].position))

    # A node may have had a longer list before the store remembered any.
    by_position = [f"{NUMBERED_PREFIX}{position}" for position in range(len(listed))]
    is_in_order = all(owner in (None, name) for owner, name in zip(owners, by_position, strict=True))
    if is_in_order and memory.node in _unrecorded_nodes(memory):
        owners = [owner if name in records else name for owner, name in zip(owners, by_position, strict=True)]
    taken = set(owners)
    unused = (name for name in memory.unused_names if name not in taken)
    return [owner or next(unused) for owner in owners]


def _with_rotations(known: Sequence[str | None], previous: Sequence[str]) -> list[str | None]:
    """
    Fill in the users whose keys were replaced in place.

    The known keys divide both lists into gaps. A gap was rotated if it has the same neighbors and the same length
    as before. The last one can also have grown. With ``A B C`` before, ``X`` is a rotation of ``C`` in ``B X``,
    but a new user in ``X C``, where it could stand for either ``A`` or ``B``.

    :param known: the user of each key in the list, or ``None`` for an unknown key.
    :param previous: the users of the previous list, in its order.
    """
    remaining = set(known)
    old_gaps = dict(_gaps([name if name in remaining else None for name in previous]))
    owners = list(known)
    for (before, after), gap in _gaps(known):
        old = old_gaps.get((before, after), range(0))
        if len(gap) == len(old) or (after is None and len(gap) > len(old)):
            for position, old_position in zip(gap, old, strict=False):
                owners[position] = previous[old_position]
    return owners


def _gaps(names: Sequence[str | None]) -> Iterator[tuple[tuple[str | None, str | None], range]]:
    """Yield the names before and after each run of ``None``, and its positions. ``None`` stands for an end."""
    before, start = None, 0
    for position, name in enumerate(names):
        if name is not None:
            yield (before, name), range(start, position)
            before, start = name, position + 1
    yield (before, None), range(start, len(names))
