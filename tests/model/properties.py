"""
The properties of the model.

1. The reported tolerance equals the true tolerance, once the scrubber has seen any damage.
2. A write meets ``min_survive`` when it is published, except for pinned shards. No relocation endangers a file.
3. A read returns the correct bytes or fails. See :mod:`tests.model.clients`.
4. Once the faults stop changing, every achievable goal is met and copying stops.
5. The index matches the inodes, and every successful backup restores.
6. No job makes things worse. See also :mod:`tests.model.bad_year`, and rotation in :mod:`tests.model.clients`.
"""

import hashlib
import json
from functools import partial

from callfs.errors import InsufficientStorage, OutcomeUnknown
from callfs.jobs.redundancy import description
from callfs.jobs.redundancy.status import read_status
from callfs.metadata.commands import (
    CreateFile,
    MarkDamaged,
    Move,
    PutFile,
    Relocate,
    RepairInline,
    SetDirectory,
    UpdateGoal,
)
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.file_digests import known_sha256
from callfs.metadata.records import prefix_range
from callfs.metadata.storage.layout import INDEX_PREFIX, Layout, index_record
from callfs.metadata.storage.stored import stored_of
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import Inventory
from callfs.offline.generation import CLUSTER
from callfs.offline.keys import confirm_backup
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.offline.restore.placement import NewPlacement
from callfs.storage.placement.assessment import Condition, current_tolerance
from tests.model.cluster import THRESHOLD
from tests.model.oracle import (
    ALL_ZONES,
    UNREADABLE,
    best_tolerance,
    has_digest,
    holder_of,
    intact_data,
    is_coded,
    pieces_of,
    true_tolerance,
)
from tests.support.backup_blobs import blobs_on

_POLLED = ("get", "instances", "records", "record_groups", "replication_backlog")
"""The reads that idle jobs repeat. Their results are reused until the next command, which saves most queries."""
_SHORTFALLS = (
    Condition.LOST,
    Condition.UNREADABLE,
    Condition.AT_RISK,
    Condition.BELOW_TARGET,
    Condition.UNPROTECTED,
)


def goal_of(inode):
    """Return the goal in a file's ``:stored`` attribute."""
    defaults = {"survive": None, "form": "localfs", "replica": None, "is_pinned": False, "nodes": []}
    return defaults | json.loads(inode.headers[":stored"]).get("goal", {})


def describe(inode):
    places = [holder_of(piece) or "S3" for piece in pieces_of(inode.blob)]
    return f"{inode.path} ({inode.size} bytes, {inode.blob.placement}, on {places}, {inode.headers})"


class Properties:
    """
    The checks. This object is also the store of all processes, so that it sees each command take effect.

    :ivar tampered: the IDs of the blobs that a fault has damaged or brought back since all nodes last scrubbed.
    :ivar damaged: the IDs of all blobs that a fault has ever changed. Any other piece of a file must be intact.
    :ivar client_chooses_form: whether the write in flight has options that override ``erasure.automatic``.
    :ivar lost_response: whether the next change of a file fails ``before`` or ``after`` it is applied, if at all.
    :ivar exported: the files in the latest export.
    :ivar check_marks: if set, it is awaited with each ``MarkDamaged`` before that takes effect.
    """

    def __init__(self, cluster):
        self.tampered, self.damaged = set(), set()
        self.client_chooses_form = False
        self.exported = self.lost_response = self.check_marks = None
        self._cluster, self._store = cluster, cluster.store
        self._policies, self._polled = {}, {}
        self._relocations = self.goal_updates = 0

    def __getattr__(self, name):
        return partial(self._poll, name) if name in _POLLED else getattr(self._store, name)

    async def _poll(self, name, *arguments, **options):
        if (call := (name, arguments, *options.items())) not in self._polled:
            self._polled[call] = await getattr(self._store, name)(*arguments, **options)
        return self._polled[call]

    def checkpoint(self, checkpoint_of_store):
        """Return a function that takes the store back to its present state, with what is known about it here."""
        rewind_store, policies = checkpoint_of_store(), dict(self._policies)

        def rewind():
            rewind_store()
            self._policies, self._polled = policies, {}

        return rewind

    async def files(self):
        return [inode for inode in await self._store.walk("/") if inode.blob is not None]

    async def stored_files(self):
        """Return the files that are not inline."""
        return [inode for inode in await self.files() if pieces_of(inode.blob)]

    def _zones(self):
        return {node.id: node.zone for node in self._cluster.nodes.values()}

    def disks(self, nodes=None):
        """Return the contents of the bucket and of the disks of some nodes, by default all."""
        cluster = self._cluster
        disks = {node.id: node.disk.contents() for node in (cluster.nodes.values() if nodes is None else nodes)}
        return disks | ({} if cluster.bucket is None else {None: cluster.bucket.contents()})

    def tolerance(self, inode, nodes=None):
        return true_tolerance(inode.blob, self.disks(nodes), self._zones()) if pieces_of(inode.blob) else ALL_ZONES

    def note_damage(self, blob_ids):
        self.tampered.update(blob_ids)
        self.damaged.update(blob_ids)

    def _is_tampered(self, inode):
        return not self.tampered.isdisjoint(piece.id for piece in pieces_of(inode.blob))

    def _target(self, survive):
        return min(survive, len(set(self._zones().values())) - 1)

    async def policy_at(self, path):
        policy = {}
        for inode in await self._poll("get_chain", path):
            policy |= self._own_policy(inode)
        return policy

    def _own_policy(self, inode):
        return self._policies.get(inode.id, {"survive": 1} if inode.path == "/" else {})

    def required(self, policy):
        """Return the tolerance that a write must reach."""
        zone_count = len(set(self._zones().values()))
        return max(0, min(policy.get("min_survive", 1), policy.get("survive", 0), zone_count - 2))

    async def apply(self, command):
        if self._cluster.is_store_full and command.needs_space:
            raise InsufficientStorage("the store is full")
        if self.lost_response is None or not isinstance(command, CreateFile | PutFile | Relocate):
            return await self._apply(command)
        when, self.lost_response = self.lost_response, None
        self._cluster.outages += 1
        if when == "after":
            await self._apply(command)
        raise OutcomeUnknown("the store did not respond")

    async def _apply(self, command):
        before = await self._store.get_by_id(command.inode_id) if isinstance(command, Relocate) else None
        if isinstance(command, MarkDamaged) and self.check_marks is not None:
            await self.check_marks(command)
        self._polled.clear()
        is_replacing = isinstance(command, Move) and command.replace_directory
        replaced = await self._store.get(command.destination) if is_replacing else None
        result = await self._store.apply(command)
        if replaced is not None:  # the destination keeps its policy
            self._policies[result.inode.id] = self._own_policy(replaced)
        self.goal_updates += isinstance(command, UpdateGoal)
        if isinstance(command, SetDirectory):
            kept = {name: value for name, value in self._own_policy(result).items() if name not in command.unset}
            fields = {name: getattr(command.storage, name) for name in command.storage.__struct_fields__}
            self._policies[result.id] = kept | {name: value for name, value in fields.items() if value is not None}
        elif isinstance(command, CreateFile | PutFile) and pieces_of(command.blob):
            await self._check_write(result.inode)
        elif isinstance(command, RepairInline) and command.content is not None:
            for node in self._cluster.all_nodes.values():
                node.damaged_inline.discard(command.blob_id)
        elif isinstance(command, Relocate):
            await self._check_relocation(command, before, result.inode)
        return result

    async def export(self, consume):
        self.exported = await self.stored_files()
        await self._store.export(consume)

    async def _check_write(self, inode):
        self._cluster.log(f"  published {describe(inode)}")
        policy, goal = await self.policy_at(inode.path), goal_of(inode)
        required = 0 if goal["is_pinned"] and is_coded(inode.blob) else self.required(policy)
        assert self.tolerance(inode) >= required, f"{describe(inode)} was acknowledged below min_survive"
        is_automatic = self._cluster.erasure.automatic and not self.client_chooses_form
        wants_shards = policy["shards"] != "none" if "shards" in policy else is_automatic
        if wants_shards and inode.size >= THRESHOLD and not goal["is_pinned"]:
            assert "+" in goal["form"], f"{describe(inode)} will never be coded"

    async def _check_relocation(self, command, before, after):
        self._cluster.log(f"  relocated {describe(after)}")
        self._relocations += 1
        staying = [node for node in self._cluster.up_nodes() if node.id not in command.gone_nodes]
        is_chosen = command.goal is not None and is_coded(after.blob)
        floor = 0 if is_chosen or self._is_tampered(before) else self._target(goal_of(after)["survive"] or 0)
        if not pieces_of(before.blob):  # inline content leaves the metadata by the rules of a write
            floor = min(floor, self.required(await self.policy_at(before.path)))
        assert self.tolerance(after) >= min(floor, self.tolerance(before, staying)), (
            f"the relocation of {describe(before)} to {describe(after)} lowered its tolerance"
        )
        disks, kept = self.disks(), {piece.id for piece in pieces_of(after.blob)}
        gone = set(command.gone_nodes) - draining_in(await self._store.get("/"))
        dropped = [each for each in pieces_of(before.blob) if holder_of(each) in gone and each.id not in kept]
        is_repair = is_coded(before.blob) and before.blob.id == after.blob.id and not self._is_tampered(before)
        if is_repair and any(intact_data(piece, disks) is not None for piece in dropped):
            others = [node for node in self._cluster.nodes.values() if node.id not in command.gone_nodes]
            own_zones = {node.id: node.id for node in others}
            old, new = (true_tolerance(each.blob, self.disks(others), own_zones) for each in (before, after))
            gains_node = new > old and self.tolerance(after) >= self.tolerance(before)
            assert gains_node or self.tolerance(after, others) > self.tolerance(before, others), (
                f"the repair of {describe(before)} gave up an intact shard for nothing"
            )

    def copying(self):
        """Return a number that grows whenever content is stored or relocated."""
        disks = [node.disk for node in self._cluster.nodes.values()] + [self._cluster.bucket]
        return self._relocations + sum(disk.commits for disk in disks if disk is not None)

    async def check_index(self):
        """Compare the index with the inodes, and return whether it still lists files of a removed tree."""
        keys = [key for key, _ in await self._store.records(*prefix_range(INDEX_PREFIX))]
        expected = {inode.id: index_record(inode) for inode in await self.stored_files()}
        assert None not in expected.values(), "a file is not indexed"
        current = [key for key in keys if key.rpartition("/")[2] in expected]
        assert current == sorted(key for key, _ in expected.values()), "the index differs from the inodes"
        return current != keys

    async def check_reports(self, is_scrubbed=False):
        """
        Compare the status with the truth, except for files whose damage the engine cannot know yet.

        :param is_scrubbed: whether all nodes that are up have just scrubbed.
        """
        status = await read_status(self._cluster.inspector())
        cluster, short, disks = status.survey.cluster, 0, self.disks()
        files = await self.stored_files()
        for inode in files:
            pieces = [piece for piece in pieces_of(inode.blob) if piece.id not in self.damaged]
            assert all(intact_data(each, disks) is not None for each in pieces), f"{describe(inode)} lost a piece"
        known = [inode for inode in files if is_scrubbed or not self._is_tampered(inode)]
        if any(node.is_up and not node.report.is_checked for node in cluster.nodes.values()):
            assert not is_scrubbed, "a node never finished its inventory"
            assert not _is_healthy(status)
            return
        for inode in known:
            true, reported = self.tolerance(inode, self._cluster.up_nodes()), _reported_tolerance(inode, cluster)
            assert reported == true, f"{describe(inode)} has tolerance {true}, but {reported} is reported"
            survive = goal_of(inode)["survive"]
            is_current = survive == (await self.policy_at(inode.path)).get("survive")
            assert is_current or status.survey.gaps(), f"the goal of {describe(inode)} is outdated"
            short += true < self._target(1 if survive is None else survive)
        reported = sum(status.files()[each] for each in _SHORTFALLS)
        assert short <= reported <= short + len(files) - len(known), (
            f"{short} files are below target, not {reported}"
        )
        assert not (short and _is_healthy(status))

    async def unmet_goals(self, draining):
        """Return a description of each goal that the nodes could meet at present, but have not."""
        cluster, unmet = self._cluster, []
        receivers = [node for node in cluster.up_nodes() if not node.disk.is_full and node.id not in draining]
        is_cut_off = 2 * len(cluster.up_nodes()) < len(cluster.nodes)  # the most_nodes_lost guard
        for inode in await self.stored_files():
            policy, goal = await self.policy_at(inode.path), goal_of(inode)
            problem = self._outdated_goal(inode, policy, goal)
            true = self.tolerance(inode, cluster.up_nodes())
            if not problem and true != UNREADABLE and receivers and not is_cut_off:
                problem = self._low_tolerance(inode, goal, true, receivers)
                if not problem and len(receivers) == len(cluster.nodes):
                    problem = self._wrong_pieces(inode, goal)
            if problem:
                unmet.append(f"{describe(inode)}: {problem}")
        return unmet

    def _outdated_goal(self, inode, policy, goal):
        if goal["survive"] != policy.get("survive"):
            return f"its goal does not follow {policy}"
        if goal["is_pinned"] or goal["form"] == "s3":
            return None
        if 0 < policy.get("s3_after", 0) < 75:  # the content is at least as old as the wait before this check
            return "it was not tiered"
        shards = policy.get("shards")
        form = "localfs" if shards == "none" else shards if inode.size >= THRESHOLD else None
        return None if form in (None, goal["form"]) else f"its form does not follow {policy}"

    def _low_tolerance(self, inode, goal, true, receivers):
        target, layout = self._target(goal["survive"] or 0), inode.blob.placement
        if not is_coded(inode.blob):
            achievable = min(target, len({node.zone for node in receivers}) - 1)
        else:
            zones = {node.zone for node in receivers if not goal["nodes"] or node.id in goal["nodes"]}
            achievable = best_tolerance(layout.data_shards, layout.parity_shards, len(zones))
            if not goal["is_pinned"] and len(receivers) == len(self._cluster.nodes):
                achievable = max(achievable, target)  # as copies, if need be
        return f"its tolerance is {true} instead of {achievable}" if true < achievable else None

    def _wrong_pieces(self, inode, goal):
        """Check a file of a cluster in which every node accepts content."""
        blob, disks, target = inode.blob, self.disks(), self._target(goal["survive"] or 0)
        holders = [holder_of(piece) for piece in pieces_of(blob)]
        if any(intact_data(piece, disks) is None for piece in pieces_of(blob)):
            return "a piece is damaged"
        if "+" in goal["form"]:
            counts = tuple(map(int, goal["form"].split("+")))
            # Without a policy, a file keeps the protection that it has.
            needed = min(1, self.tolerance(inode)) if goal["survive"] is None else target
            if goal["is_pinned"] or best_tolerance(*counts, len(set(self._zones().values()))) >= needed:
                is_right = is_coded(blob) and (blob.placement.data_shards, len(holders)) == (counts[0], sum(counts))
                return None if is_right else "it lacks shards"
        if is_coded(blob):
            return None if "+" in goal["form"] else "it is still coded"
        if (None in holders) != ("s3" in (goal["form"], goal["replica"])):
            return "its copy in S3 is missing or surplus"
        on_disks = len([holder for holder in holders if holder is not None])
        wanted = int(goal["replica"] == "localfs") if goal["form"] == "s3" else target + 1
        # Copies that the policy asks for stay even if the cluster has since lost a zone.
        allowed = wanted if goal["form"] == "s3" else (goal["survive"] or 0) + 1
        return (
            None
            if wanted <= on_disks <= allowed or goal["survive"] is None
            else f"it should have {wanted} copies on disks"
        )

    def check_backup(self, generation, lost, directory):
        """Restore the disks of all nodes from a backup, and check every file that it does not list as lost."""
        content, tree = ClusterContent(generation, self._cluster.keys), BlobTree(directory, self._cluster.keys)
        disks = {node: {} for node in self._cluster.nodes}
        for node, blobs in disks.items():
            for inode, blob in blobs_on(generation, node, self._cluster.keys):
                if content.restore(inode, blob, tree):
                    blobs[blob.id] = tree.path(blob.id).read_bytes()
        for inode in self.exported:
            for piece in () if inode.path in lost else filter(holder_of, pieces_of(inode.blob)):
                assert intact_data(piece, disks) is not None, f"the backup does not restore {describe(inode)}"

    def check_restore_into_a_bucket(self, generation, lost):
        """Check that a complete backup provides every object that nodes without disks need."""
        keys, placement = self._cluster.keys, NewPlacement((), True, True)
        content = ClusterContent(generation, keys)
        for file in Inventory(generation, CLUSTER, confirm_backup(keys, generation)).blob_files():
            for blob in () if file.path in lost else placement.inode(file.inode).blob.stored_blobs():
                assert not holder_of(blob), f"{describe(file.inode)} still needs a disk"
                read = content.find(file, blob)
                assert read, f"the backup lacks {describe(file.inode)}"
                assert has_digest(b"".join(read()), blob.sha256), describe(file.inode)

    async def digests(self):
        """Return the digest of each file according to the metadata."""
        return {inode.path: known_sha256(inode) for inode in await self.files()}


def digests_of(contents):
    return {path: hashlib.sha256(data).digest() for path, data in contents.items()}


def _is_healthy(status):
    return description.describe(status)["state"] == "ok"


def _reported_tolerance(inode, cluster):
    """Return the tolerance that an assessment gives a file, or ``None`` if its content is in the metadata."""
    layout = Layout.of(inode.blob, stored_of(inode).damaged)
    return current_tolerance(layout, cluster) if layout.intact or layout.damaged else None
