"""Reads and changes the policies of directories, and estimates what a change would cost."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import msgspec

from callfs import paths, permissions
from callfs.errors import BadRequest, FileNotFound, NotADirectory, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.expiry import Affected, ExpiryPolicies, ExpiryView
from callfs.grants import settings_of
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.namespace.expiry import changed_expiry
from callfs.metadata.history.expiry import own_expiry
from callfs.metadata.history.policy import (
    DEFAULT_KEEP,
    FIELDS,
    NO_HISTORY,
    HistoryPolicy,
    firm_keep,
    own_history,
    root_defaults,
)
from callfs.metadata.quotas import (
    NO_QUOTA,
    changed_quota,
    child_quota,
    has_child_quota,
    own_quota,
    quotas_along,
    with_child_quota,
    with_quota,
)
from callfs.metadata.search import Criteria, Search
from callfs.metadata.selections import Selection
from callfs.metadata.storage.layout import BUCKET, Layout
from callfs.metadata.storage.policy import (
    DEFAULT_MIN_SURVIVE,
    DEFAULT_SHARDS_FROM,
    NEW_STORE_POLICY,
    StoragePolicy,
    own_policy,
    policy_of,
    with_policy,
)
from callfs.metadata.storage.stored import COPIES, Goal, shard_counts, stored_of, written_at
from callfs.model import ROOT_USER, Inode, InodeType, Level, Principal, Quota
from callfs.publishing import publication_of
from callfs.runtime.recovering import recovering
from callfs.storage.cluster_state import read_cluster
from callfs.storage.context import StorageContext
from callfs.storage.placement.cluster import Cluster, NodeState
from callfs.storage.placement.planner import Planner
from callfs.storage.placement.rules import S3_BACKEND
from callfs.storage.tree_walk import with_deep_descendants

ESTIMATE_PAGE_SIZE = 2000
SEARCH_PAGE_SIZE = 2000


@dataclass(frozen=True)
class EffectiveValue:
    """
    The value of one field at a directory.

    :param source: the path of the directory that sets it, or ``None`` for the default.
    """

    value: int | str | None
    source: str | None


@dataclass(frozen=True)
class HistoryView:
    """
    The history policy of a directory.

    :param held: the earlier firm ``keep`` and the timestamp until which it applies, if a reduction is held back.
    :param warnings: the directory's own fields that have no effect.
    """

    own: dict[str, int | bool]
    effective: dict[str, EffectiveValue]
    held: tuple[int, int] | None
    warnings: list[str]


@dataclass(frozen=True)
class PolicyView:
    """
    The policy of a directory.

    :param others_may_create: see :class:`callfs.grants.DirectoryAccess`.
    :param may_publish: the :class:`callfs.publishing.Publishers` of the bucket, if it sets them.
    :param warnings: the parts of the effective policy that the cluster is too small for, or that affect backups.
    :param quota: the directory's own quota.
    :param child_quota: the quota that it gives to each subdirectory.
    :param quotas: the quotas that apply, by path, except those of ancestors that the principal may not read.
    """

    own: StoragePolicy
    effective: dict[str, EffectiveValue]
    warnings: list[str]
    quota: Quota
    child_quota: Quota
    quotas: dict[str, Quota]
    others_may_create: EffectiveValue
    history: HistoryView
    may_publish: EffectiveValue
    expiry: ExpiryView | None = None


@dataclass
class Estimate:
    """
    The space that some files use, now and after a policy change has taken effect.

    :param free_bytes: the free space on all disks together, if all nodes have reported it.
    :param after: the cursor of the next page of files, or ``None`` on the last.
    """

    files: int = 0
    disk_bytes: int = 0
    s3_bytes: int = 0
    new_disk_bytes: int = 0
    new_s3_bytes: int = 0
    free_bytes: int | None = None
    after: str | None = None


@dataclass(frozen=True)
class PolicyChange:
    """The arguments of :class:`callfs.metadata.commands.SetDirectory`."""

    storage: StoragePolicy = field(default_factory=StoragePolicy)
    unset: tuple[str, ...] = ()
    quota: dict[str, int | None] = field(default_factory=dict)
    history: HistoryPolicy = NO_HISTORY
    unset_history: tuple[str, ...] = ()
    child_quota: dict[str, int | None] = field(default_factory=dict)
    expire_after: int | None = None
    unset_expiry: bool = False

    @property
    def is_for_managers(self) -> bool:
        """Whether it changes only the history, expiry or quota, for which the command checks the permissions."""
        rest = replace(self, history=NO_HISTORY, unset_history=(), quota={}, expire_after=None, unset_expiry=False)
        return self != PolicyChange() and rest == PolicyChange()


class Policies:
    """
    The policies. For anything but a directory, the methods raise an error.

    :ivar max_keep: the current value of ``limits.max_retention``, in seconds.
    """

    def __init__(self, context: FileContext, max_keep: int) -> None:
        self._context = context
        self.expiry = ExpiryPolicies(context)
        self.max_keep = max_keep

    async def read(self, principal: Principal, path: str) -> PolicyView:
        """Return the policy of a directory. The caller must have checked access to it."""
        chain, cluster = await self._chain(path), await read_cluster(self._context)
        return replace(_view(principal, chain, cluster, self._context.now()), expiry=await self.expiry.view(chain))

    async def find(self, after: str = "") -> tuple[dict[str, list[str]], str | None]:
        """
        Find the directories that have their own policy. Without a usable index, search one page of the tree.

        :return: the parts of the policy that each directory sets, by path, and the next value of ``after``, if any.
        """
        metadata = self._context.metadata
        selected = None if after else await metadata.select(Selection.POLICIES, None, SEARCH_PAGE_SIZE)
        if selected is not None and all(paths.is_addressable(each.path) for each in selected):
            live = (each for each in selected if not paths.is_hidden(each.path))
            return _parts_by_path(sorted(live, key=lambda each: each.path)), None
        step = Search(
            criteria=Criteria(type=InodeType.DIRECTORY),
            principal=Principal(ROOT_USER, is_admin=True),
            user=None,
            is_readable=lambda *_: True,
            may_have_grants=lambda _: True,
            max_examined=SEARCH_PAGE_SIZE,
            max_matches=SEARCH_PAGE_SIZE,
        )
        result = await metadata.search(paths.ROOT, after, step)
        page = result.entries
        entries = page if after else [*await metadata.get_chain(paths.ROOT), *page]
        return _parts_by_path(entries), None if result.is_finished else page[-1].path

    async def change(self, principal: Principal, path: str, change: PolicyChange) -> None:
        """Change a policy. Raises the errors of :meth:`preview`."""
        context = self._context
        self._check(change, principal.is_admin or change.is_for_managers)
        if path == paths.ROOT:
            change = self._with_root_defaults(change)
        # A write that a full store has refused advises this change, so it may use the space for recoveries.
        apply = recovering(context.metadata.apply) if change.history.purgeable else context.metadata.apply
        await apply(await self._command(principal, path, change))

    async def _command(self, principal: Principal, path: str, change: PolicyChange) -> SetDirectory:
        context = self._context
        account_id = None if change.expire_after is None else await context.users.account_id(principal.user)
        return SetDirectory(
            at=context.now(),
            principal=principal,
            path=path,
            storage=change.storage,
            unset=change.unset,
            quota=change.quota,
            history=change.history,
            unset_history=change.unset_history,
            child_quota=change.child_quota,
            expire_after=change.expire_after,
            unset_expiry=change.unset_expiry,
            account_id=account_id,
        )

    async def count_expiring(self, principal: Principal, path: str) -> Affected | None:
        """Count the files that expire by the policy in effect at a directory, if there is one."""
        return await self.expiry.count(await self._chain(path), principal)

    async def preview_expiry(
        self, principal: Principal, path: str, change: PolicyChange
    ) -> tuple[PolicyView, Affected | None]:
        """Return the policy that a change of only the expiry would result in, and the files that would expire."""
        if replace(change, expire_after=None, unset_expiry=False) != PolicyChange():
            raise BadRequest("a dry run of expire_after can't include other fields")
        chain = await self._chain(path)
        foreign = len(await self._context.metadata.with_foreign_entries([chain[-1].id]))
        access, command = permissions.Access.along(principal, chain), await self._command(principal, path, change)
        chain = (*chain[:-1], changed_expiry(command, access, chain[-1], foreign))
        view = replace(await self.read(principal, path), expiry=await self.expiry.view(chain))
        return view, await self.expiry.count(chain, principal)

    def _with_root_defaults(self, change: PolicyChange) -> PolicyChange:
        """Return a change that resets history fields instead of unsetting them. The root can inherit nothing."""
        defaults = root_defaults(min(DEFAULT_KEEP, self.max_keep))
        values = {name: getattr(defaults, name) for name in FIELDS if name in change.unset_history}
        return replace(change, history=change.history.over(HistoryPolicy(**values)))

    async def preview(
        self, principal: Principal, path: str, change: PolicyChange, after: str = ""
    ) -> tuple[PolicyView, Estimate]:
        """
        Return the policy that a change would result in, and its cost for one page of the files.

        :raises callfs.errors.PermissionDenied: the principal is not an administrator.
        :raises callfs.errors.BadRequest: a value is invalid.
        """
        if change.history != NO_HISTORY or change.unset_history:
            raise BadRequest("history applies only to later changes, and can't be part of a dry run")
        self._check(change, principal.is_admin)
        *ancestors, directory = await self._chain(path)
        policy = change.storage.over(msgspec.structs.replace(own_policy(directory), **dict.fromkeys(change.unset)))
        policy.check()
        changed = with_quota(with_policy(directory, policy), changed_quota(own_quota(directory), change.quota))
        changed = with_child_quota(changed, changed_quota(child_quota(directory), change.child_quota))
        cluster = await read_cluster(self._context)
        view = _view(principal, [*ancestors, changed], cluster, self._context.now())
        view = replace(view, expiry=await self.expiry.view([*ancestors, changed]))
        if policy_of([*ancestors, directory]).s3_after and not view.effective["s3_after"].value:
            view.warnings.append(
                f"files that are in S3 stay there; callfs policy recall {shlex.quote(path)} returns them"
            )
        return view, await self._estimate(changed, cluster, after)

    def _check(self, change: PolicyChange, is_permitted: bool) -> None:
        if not is_permitted:
            raise PermissionDenied("only administrators may change a storage policy or a quota")
        if not 0 <= (change.history.keep or 0) <= self.max_keep:
            days = self.max_keep / 86_400
            raise BadRequest(f"keep must be from 0 to {self.max_keep} seconds ({days:g}d, limits.max_retention)")
        change.storage.check()
        changed_quota(NO_QUOTA, change.quota)
        changed_quota(NO_QUOTA, change.child_quota)
        if change.storage.s3_after and S3_BACKEND not in self._context.backends:
            raise BadRequest("s3_after needs a bucket, and this node has none; configure the S3 backend first")

    async def _chain(self, path: str) -> Sequence[Inode]:
        chain = await self._context.metadata.get_chain(path)
        if chain[-1].path != path:
            raise FileNotFound(f"{path} does not exist")
        if not chain[-1].is_directory:
            raise NotADirectory(f"{path} is a file; a policy belongs to a directory")
        return chain

    async def _estimate(self, directory: Inode, cluster: Cluster, after: str) -> Estimate:
        metadata, now = self._context.metadata, self._context.now()
        page = await metadata.walk(directory.path, after, limit=ESTIMATE_PAGE_SIZE)
        free = [node.report.available_bytes for node in _disks(cluster)]
        estimate = Estimate(
            free_bytes=None if None in free or not free else sum(filter(None, free)),
            after=page[-1].path if len(page) == ESTIMATE_PAGE_SIZE else None,
        )
        planner, policies = _ideal_planner(cluster), dict[str, StoragePolicy]()
        async for file in with_deep_descendants(metadata, page):
            if file.blob is None:
                continue
            estimate.files += 1
            layout = Layout.of(file.blob)
            if not layout.intact:
                continue
            if file.parent_id not in policies:
                parent = paths.parent(file.path) if file.path.startswith(paths.ROOT) else directory.path
                chain = await metadata.get_chain(parent)
                policies[file.parent_id] = policy_of(
                    directory if each.id == directory.id else each for each in chain
                )
            goal = policies[file.parent_id].goal(stored_of(file).goal, file.size, now - written_at(file))
            disk, s3 = _space(layout, file.size)
            new_disk, new_s3 = _space(planner.plan(layout, goal) or layout, file.size)
            estimate.disk_bytes += disk
            estimate.s3_bytes += s3
            estimate.new_disk_bytes += new_disk
            estimate.new_s3_bytes += new_s3
        return estimate


def _parts_by_path(entries: Sequence[Inode]) -> dict[str, list[str]]:
    return {each.path: parts for each in entries if each.is_directory and (parts := _own_parts(each))}


def _own_parts(directory: Inode) -> list[str]:
    is_set = {
        "storage": own_policy(directory) != StoragePolicy(),
        "history": own_history(directory) != NO_HISTORY,
        "expire_after": own_expiry(directory) is not None,
        "quota": own_quota(directory) != NO_QUOTA,
        "child_quota": has_child_quota(directory),
        "others_may_create": settings_of(directory).others_may_create is not None,
    }
    return [name for name, value in is_set.items() if value]


def _disks(cluster: Cluster) -> list[NodeState]:
    return [node for node in cluster.nodes.values() if node.has_disk and not node.is_draining]


def _ideal_planner(cluster: Cluster) -> Planner:
    """Return a planner for the cluster as it would be with all nodes up and enough space."""
    nodes = {node.id: NodeState(id=node.id, has_disk=node.has_disk) for node in cluster.nodes.values()}
    nodes |= {
        node.id: replace(nodes[node.id], is_draining=True) for node in cluster.nodes.values() if node.is_draining
    }
    ideal = replace(cluster, nodes=nodes)
    return Planner(cluster=ideal, receivers=ideal.receivers())


def _space(layout: Layout, size: int) -> tuple[int, int]:
    """Return the bytes that a file uses on disks and in S3."""
    piece_size, in_bucket = -(-size // layout.needed), layout.intact.get(BUCKET, 0)
    return piece_size * (sum(layout.intact.values()) - in_bucket), piece_size * in_bucket


def _view(principal: Principal, chain: Sequence[Inode], cluster: Cluster, now: int) -> PolicyView:
    policy = policy_of(chain)
    defaults = StoragePolicy(
        min_survive=min(DEFAULT_MIN_SURVIVE, policy.survive or 0), shards_from=DEFAULT_SHARDS_FROM
    )
    effective = {name: EffectiveValue(value, None) for name, value in msgspec.structs.asdict(defaults).items()}
    others_may_create = EffectiveValue(True, None)
    for directory in chain:
        if (may_create := settings_of(directory).others_may_create) is not None:
            others_may_create = EffectiveValue(may_create, directory.path)
        own = msgspec.structs.asdict(own_policy(directory))
        effective |= {
            name: EffectiveValue(value, directory.path) for name, value in own.items() if value is not None
        }
    quotas = {
        part[-1].path: quota
        for part, quota in quotas_along(chain, chain[-1].path)
        if permissions.Access.along(principal, part).level_at(part[-1].path) >= Level.READ
    }
    is_initial = effective["survive"] == EffectiveValue(NEW_STORE_POLICY.survive, paths.ROOT)
    publishers = publication_of(chain[1]).publishers if len(chain) > 1 else None
    warnings = shortcomings(policy, cluster, is_initial)
    return PolicyView(
        own_policy(chain[-1]),
        effective,
        warnings,
        own_quota(chain[-1]),
        child_quota(chain[-1]),
        quotas,
        others_may_create,
        _history_view(chain, now),
        EffectiveValue(publishers.value, chain[1].path) if publishers else EffectiveValue(None, None),
    )


def _history_view(chain: Sequence[Inode], now: int) -> HistoryView:
    effective = {name: EffectiveValue(0 if name == "keep" else False, None) for name in FIELDS}
    own: dict[str, int | bool] = {}
    for directory in chain:
        policy = own_history(directory)
        own = {name: value for name in FIELDS if (value := getattr(policy, name)) is not None}
        effective |= {name: EffectiveValue(value, directory.path) for name, value in own.items()}
    held, warnings = None, []
    if keep := firm_keep(chain, now):
        top, policy = chain[1].path, own_history(chain[1])
        effective = {name: EffectiveValue(keep if name == "keep" else name != "purgeable", top) for name in FIELDS}
        if keep != policy.firm_keep(policy.held_until):
            held = keep, policy.held_until
        if own and top != chain[-1].path:
            warnings.append(f"the history policy of {chain[-1].path} has no effect while {top} has firm retention")
    elif len(chain) > 1 and own.get("overwrites") and not effective["keep"].value:
        warnings.append("overwrites has no effect while keep is 0; set keep too")
    return HistoryView(own, effective, held, warnings)


def shortcomings(policy: StoragePolicy, cluster: Cluster, is_initial: bool = False) -> list[str]:
    """
    Return the parts of an effective policy that the cluster is too small for.

    :param is_initial: whether ``survive`` is that of a new store. It only prepares a single node for a second one.
    """
    topology, found = cluster.topology, []
    zones, target = topology.zone_count, topology.target(policy.survive or 0)
    is_expected = is_initial and len(cluster.nodes) == 1
    if zones and policy.survive is not None and target < policy.survive and not is_expected:
        found.append(
            f"survive {policy.survive} needs {policy.survive + 1} zones and the cluster has {zones}; the target is "
            f"{target} until you add nodes"
        )
    if zones and policy.min_survive is not None and (required := topology.required(policy)) < policy.min_survive:
        found.append(
            f"min_survive {policy.min_survive} needs {policy.min_survive + 2} zones and at least that value of "
            f"survive; writes are acknowledged at tolerance {required}"
        )
    counts, disks = shard_counts(policy.shards or ""), [node.id for node in _disks(cluster)]
    if policy.shards and counts and disks:
        form = _ideal_planner(cluster).form_for(Layout(COPIES, {}), Goal(policy.survive, policy.shards))
        if form != policy.shards:
            found.append(
                f"{policy.shards} shards cannot reach tolerance {target} in {zones} zones; files are stored as "
                "whole copies until you add nodes or choose more parity"
            )
    return found


async def space_for_new_zone(context: StorageContext, node: str, zone: str) -> int:
    """Return an upper estimate of the space for the replicas that the root's policy adds when a node joins."""
    topology = (await read_cluster(context)).topology
    larger = msgspec.structs.replace(topology, zones={node: zone} | topology.zones)
    survive = policy_of(await context.metadata.get_chain(paths.ROOT)).survive or 0
    if not topology.zones or larger.target(survive) == topology.target(survive):
        return 0
    return (await context.metadata.statistics()).bytes
