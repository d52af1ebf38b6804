"""Rewrites the metadata of a backup for fewer nodes than it had, for nodes without disks, or for a lost bucket."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from msgspec.structs import replace

from callfs.ids import key_number, with_key_number
from callfs.metadata.decisions.instances import DRAINING
from callfs.metadata.export_format import GarbageRecord, InodeRecord, InstanceRecord, Record
from callfs.metadata.storage.stored import S3, Goal, Stored, damaged_ids, stored_of, with_stored, written_at
from callfs.metadata.storage.topology import Topology, topology_of, with_topology
from callfs.metadata.system_attributes import TOPOLOGY, with_attribute
from callfs.model import ROOT_INODE_ID, BlobRef, Inode, Instance, LocalPlacement, Placement, S3Placement
from callfs.storage.placement.rules import with_copies


@dataclass(frozen=True)
class NewPlacement:
    """
    The locations that exist after a restore. Every node computes the same result from the same backup.

    A file keeps the copies in those locations, or else gets one. It keeps all its shards. The reconciler restores
    the redundancy afterwards.

    :param nodes: all nodes of the restored store. If none has a disk, the content of the disks moves to the bucket.
    :param has_s3_content: whether the bucket still has its content, or gets it back.
    :param has_bucket: whether any bucket is configured.
    """

    nodes: Sequence[Instance]
    has_s3_content: bool
    has_bucket: bool

    @cached_property
    def _disks(self) -> list[LocalPlacement]:
        return [LocalPlacement(node) for node in sorted(each.id for each in self.nodes if each.root_id)]

    def _exists(self, placement: Placement) -> bool:
        return placement in self._disks if isinstance(placement, LocalPlacement) else self.has_s3_content

    def records(self, records: Iterable[Record]) -> Iterator[Record]:
        """Rewrite the records of an export."""
        for record in records:
            if isinstance(record, InodeRecord):
                inode = self.inode(record.inode)
                has_data = inode.blob is not None and inode.blob.metadata_bytes is not None
                yield replace(record, inode=inode) if has_data else InodeRecord(inode=inode)
            elif isinstance(record, GarbageRecord):
                if self._exists(record.blob.placement):
                    yield record
            elif not isinstance(record, InstanceRecord):
                yield record
        yield from (InstanceRecord(instance=each) for each in self.nodes)

    def inode(self, inode: Inode) -> Inode:
        """Rewrite an inode."""
        if inode.id == ROOT_INODE_ID:
            zones = topology_of(inode).zones
            if not (zones or self._disks):
                return inode
            zones = {node: zone for node, zone in zones.items() if LocalPlacement(node) in self._disks}
            # Without a topology, the node's registration creates it and starts the walk that indexes all files.
            root = (
                with_topology(inode, Topology(zones)) if len(zones) > 1 else with_attribute(inode, TOPOLOGY, None)
            )
            return with_attribute(root, DRAINING, None)
        if (old := inode.blob) is None or not old.stored_blobs():
            return inode
        stays, goal = all(self._exists(each.placement) for each in old.stored_blobs()), stored_of(inode).goal
        if not self._disks and not (stays and (old.shards or (goal.form == S3 and goal.is_pinned))):
            return _in_bucket(inode, old)
        if stays:
            return inode
        first = old.sha256[0] % len(self._disks)
        disks = self._disks[first:] + self._disks[:first]
        if old.shards:
            load, shards = Counter(each.placement for each in old.shards), list(old.shards)
            for number, shard in enumerate(shards):
                if not self._exists(shard.placement):
                    shards[number] = replace(shard, placement=min(disks, key=load.__getitem__))
                    load[shards[number].placement] += 1
            new = replace(old, shards=tuple(shards))
        else:
            kept = [each for each in old.stored_blobs() if self._exists(each.placement)]
            gone = [each for each in old.stored_blobs() if each not in kept]
            is_on_disk = any(each.placement in disks for each in kept)
            new = with_copies(kept if is_on_disk else [replace(gone[0], placement=disks[0]), *kept])
        goal = replace(goal, nodes=())
        if not self.has_bucket and S3 in (goal.form, goal.replica):
            goal = Goal(survive=goal.survive)
        # Blobs on disks are verified when they are restored, so only the marks in the bucket remain.
        damaged = [each.id for each in new.stored_blobs() if each.placement not in disks]
        stored = Stored(goal, tuple(sorted(damaged_ids(inode).intersection(damaged))), written_at(inode))
        return with_stored(replace(inode, blob=new), stored)


def _in_bucket(inode: Inode, old: BlobRef) -> Inode:
    """Return a file as one object. A copy that the bucket already has is kept."""
    intact = (each for each in old.copies() if each.id not in damaged_ids(inode))
    blob_id = next((each.id for each in intact if isinstance(each.placement, S3Placement)), old.id)
    if old.shards:
        blob_id = with_key_number(old.id, max(key_number(each.id) for each in old.shards))
    damaged = (blob_id,) if isinstance(old.placement, S3Placement) and blob_id in damaged_ids(inode) else ()
    new = BlobRef(blob_id, old.size, old.sha256, S3Placement())
    goal = Goal(survive=stored_of(inode).goal.survive, form=S3, is_pinned=True)  # an overwrite needs no disk
    return with_stored(replace(inode, blob=new), Stored(goal, damaged, written_at(inode)))
