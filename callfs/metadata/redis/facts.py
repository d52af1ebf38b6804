"""Supplies the facts for a decision from the reply of a single script."""

from collections.abc import Mapping, Sequence

from callfs import paths
from callfs.metadata.commands import (
    BeginImport,
    ClaimLink,
    Command,
    CreateFile,
    FinishImport,
    ForgetInstance,
    ImportRecords,
    Purge,
    PutFile,
    RecordLinkPrivacy,
    RegisterInstance,
    Relocate,
    RevokeLink,
    SettleClaim,
    TakeApart,
    WriteRecords,
)
from callfs.metadata.decisions.effects import ChangeInode, Effect
from callfs.metadata.decisions.facts import InstanceUsage
from callfs.metadata.decisions.placement.relocate import new_blob_ids
from callfs.metadata.decisions.tree.purge import MAX_DEPTH
from callfs.metadata.decisions.tree.replaced import REPLACED_TREES
from callfs.metadata.history.items import item_path
from callfs.metadata.records import Row, SetRecord, key_range, prefix_range
from callfs.metadata.redis.records import (
    decode_reply,
    encode_placement,
    inode_from,
    inodes_from_members,
    instance_from,
    link_from,
    packed_id,
    rows_from,
)
from callfs.model import REMOVED_INODE_ID, Inode, Instance, Link, LocalPlacement

FactQuery = tuple[str | bytes, ...]


class MissingFact(Exception):
    """The decision needs a fact that was not fetched. It is restarted with that query added."""

    def __init__(self, query: FactQuery) -> None:
        super().__init__(query)
        self.query = query


class PrefetchedFacts:
    """
    The facts for one decision, read from a reply that has already arrived.

    :param results: the result of each query, as ``questions.lua`` returns it.
    :ivar used: the distinct queries that the decision depends on, in order of first use.
    """

    # The scripts maintain the counts. A decision that did so would conflict with every write to the same directory.
    counts_foreign = False
    may_rewind = True

    def __init__(self, results: Mapping[FactQuery, bytes]) -> None:
        self._results = results
        self._directories: dict[str, tuple[bool, int]] = {}
        self._removed_pages: dict[bytes, bytes] = {}
        self.used: dict[FactQuery, None] = {}

    def _result(self, *query: str | bytes) -> bytes:
        if query not in self._results:
            raise MissingFact(query)
        self.used[query] = None
        return self._results[query]

    def guard(self, effects: Sequence[Effect]) -> None:
        """Make the decision depend on the whole of each changed directory, even if it read it as an ancestor."""
        for effect in effects:
            if type(effect) is ChangeInode and effect.inode.is_directory:
                by_path = ("chain", effect.inode.path)
                self._result(*(by_path if by_path in self._results else ("inode", packed_id(effect.inode.id))))

    def inode(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""
        stored_id = packed_id(inode_id)
        parts = decode_reply(self._result("inode", stored_id))
        return inode_from(stored_id, parts[0].decode(), parts[1]) if parts else None

    def chain(self, path: str) -> Sequence[Inode]:
        """Return the inodes that exist for ``path`` and its ancestors."""
        parts = decode_reply(self._result("chain", path))
        chain = decode_chain(path, parts)
        if len(parts) > 2 * len(chain):
            children, foreign = map(int, parts[-1].split())
            self._directories[chain[-1].id] = children > 0, foreign
        return chain

    def lock(self, path: str) -> None:
        """Do nothing, because the effects are applied only if all facts still hold."""

    def has_children(self, directory_id: str) -> bool:
        """Return whether the directory has any entries. It must be the last inode of a fetched chain."""
        return self._directories[directory_id][0]

    def foreign_entries(self, directory_id: str) -> int:
        """Return 1 if the directory has foreign entries, else 0. It must be the last inode of a fetched chain."""
        return self._directories[directory_id][1]

    def entries_foreign_to(self, directory_id: str, owner: str) -> int:
        """Never called, because this store maintains the counts itself."""
        raise NotImplementedError

    def removed_entries(self, directory_id: str, limit: int) -> Sequence[Inode]:
        """Return the first entries of a directory in a removed tree. One query covers a whole step of the purge."""
        stored_id = packed_id(directory_id)
        if stored_id not in self._removed_pages:
            parts = decode_reply(self._result(*removed_query(directory_id, limit)))
            self._removed_pages.update(zip(parts[::2], parts[1::2], strict=True))
        return list(inodes_from_members(decode_reply(self._removed_pages[stored_id]), paths.ELLIPSIS))[:limit]

    def records(self, start: str, end: str, limit: int) -> Sequence[Row]:
        """Return the first records of a range."""
        return rows_from(self._result("records", start, end, str(limit)))

    def any_condemned(self, blob_ids: Sequence[str]) -> bool:
        """Return whether any of the blobs is condemned."""
        return self._result(*condemned_query(blob_ids)) == b"1"

    def link(self, token_hash: bytes) -> Link | None:
        """Return the link with this token hash."""
        record = self._result("link", token_hash)
        return link_from(token_hash, record) if record else None

    def links_of(self, inode_id: str) -> Sequence[Link]:
        """Return all links to an inode."""
        parts = decode_reply(self._result("links_of", inode_id))
        return [link_from(*pair) for pair in sorted(zip(parts[::2], parts[1::2], strict=True))]

    def instance(self, instance_id: str) -> Instance | None:
        """Return the node with this ID."""
        record = self._result("instance", instance_id)
        return instance_from(instance_id, record) if record else None

    def instance_usage(self, instance_id: str) -> InstanceUsage:
        """Return what is stored on or queued for the node."""
        copies, garbage = map(int, self._result(*usage_query(instance_id)).split())
        return InstanceUsage(copies > 0, garbage)

    def unfinished_import(self) -> str | None:
        """Return the ID of the unfinished import, if any."""
        return self._result("import").decode() or None

    def is_empty(self) -> bool:
        """Return whether the store contains only the root."""
        return self._result("empty") == b"1"


def initial_queries(command: Command[object]) -> tuple[FactQuery, ...]:
    """
    Return the queries that this command's decision needs, so that one round trip usually suffices.

    This is only an optimization. By default, the result is the paths that the command locks.
    """
    match command:
        case CreateFile() | PutFile():
            return ("chain", command.path), condemned_query([each.id for each in command.blob.stored_blobs()])
        case Relocate():
            return ("inode", packed_id(command.inode_id)), condemned_query(new_blob_ids(command))
        case ForgetInstance():
            return (usage_query(command.instance_id),)
        case ClaimLink() | SettleClaim() | RevokeLink() | RecordLinkPrivacy():
            return (("link", command.token_hash),)
        case RegisterInstance():
            return ("import",), ("instance", command.instance_id), ("chain", paths.ROOT)
        case BeginImport():
            return ("import",), ("empty",)
        case ImportRecords():
            return (("import",),)
        case FinishImport():
            return ("import",), ("chain", paths.ROOT)
        case TakeApart():
            marks = ("records", *prefix_range(REPLACED_TREES.prefix), str(command.limit))
            return removed_query(REMOVED_INODE_ID, command.limit), marks
        case Purge():
            return tuple(
                ("chain", path) for path in dict.fromkeys((*command.paths, *map(item_path, command.paths)))
            )
        case WriteRecords():
            keys = [each.key for each in command.writes if isinstance(each, SetRecord)]
            return tuple(("records", *key_range(key), "1") for key in keys)
    return tuple(("chain", path) for path in dict.fromkeys(command.locks()) if path.startswith(paths.ROOT))


def condemned_query(blob_ids: Sequence[str]) -> FactQuery:
    """Return the query for whether any of the blobs is condemned."""
    return ("condemned", str(len(blob_ids)), *blob_ids)


def removed_query(directory_id: str, limit: int) -> FactQuery:
    """Return the query for the pages that a purge of ``limit`` entries reads."""
    return "removed_entries", packed_id(directory_id), str(limit), str(MAX_DEPTH)


def usage_query(instance_id: str) -> FactQuery:
    """Return the query for what is stored on or queued for a node."""
    return "holdings", encode_placement(LocalPlacement(instance_id))


def decode_chain(path: str, parts: Sequence[bytes]) -> Sequence[Inode]:
    """Decode the result of a ``chain`` query: alternating IDs and records, then an optional directory summary."""
    chain_paths = (*paths.ancestors(path), path)
    return [
        inode_from(inode_id, at, record)
        for at, inode_id, record in zip(chain_paths, parts[::2], parts[1::2], strict=False)
    ]
