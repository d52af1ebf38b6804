"""
Reads the redundancy status of the whole cluster, and lists the files behind it.

Only groups with something to report are counted, so the cost does not depend on the number of healthy files.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from callfs.cluster.interfaces import ClusterStatus
from callfs.jobs.stored_alarms import BUCKET_CONTENT, read_alarm
from callfs.metadata.records import SEPARATOR, prefix_range
from callfs.metadata.storage.layout import Group
from callfs.metadata.storage.policy import StoragePolicy, own_policy
from callfs.metadata.storage.topology import topology_of
from callfs.metadata.storage.walks import WALKS
from callfs.storage import findings
from callfs.storage.cluster_state import probe_bucket, probe_cluster, read_groups, read_root
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.placement.assessment import FINDINGS, Condition, Quorum, Verdict, explain, judge
from callfs.storage.placement.cluster import Cluster


@dataclass(frozen=True, kw_only=True)
class Survey:
    """
    The input of an assessment.

    :param policy: the policy of the root directory.
    :param is_walking: whether the index may lack files or have outdated goals.
    :param absent: the nodes whose files the index omits, because it still assumes a single node.
    :param is_bucket_down: whether S3 was probed and did not respond.
    :param alarms: the losses that the inventory of the bucket has found but not marked.
    :param quorum: ``None`` unless the metadata is in a Raft cluster.
    """

    cluster: Cluster
    groups: Sequence[Group]
    policy: StoragePolicy
    is_walking: bool = False
    absent: Sequence[str] = ()
    is_bucket_down: bool = False
    alarms: Sequence[findings.Finding] = ()
    quorum: Quorum | None = None

    @property
    def target(self) -> int:
        """The target of the root directory, which also applies to Raft."""
        return self.cluster.topology.target(self.policy.survive)

    def survives_loss_of(self, nodes: Collection[str]) -> bool:
        """Return whether Raft's majority and all files that have redundancy survive the loss of some nodes."""
        if self.quorum is not None and self.quorum.tolerance(self.cluster, nodes) < 0:
            return False
        zone_of, layouts = self.cluster.topology.zone_of, (group.layout for group in self.groups)
        return all(each.tolerance(zone_of, nodes) >= 0 for each in layouts if each.tolerance(zone_of) > 0)

    def index_gaps(self) -> list[findings.Gap]:
        """Return the reasons why the index may not describe all files."""
        text = "has not started since the upgrade or rebuild; start or drain it"
        gaps = [findings.Gap(f"{node} {text}") for node in self.absent]
        if self.is_walking:
            text = "files are still being examined after a policy change, a new node or an upgrade"
            gaps.append(findings.Gap(text, is_in_progress=True))
        return gaps

    def gaps(self) -> list[findings.Gap]:
        """Return the reasons why an assessment may miss problems."""
        unchecked = [node for node in self.cluster.nodes.values() if node.is_up and not node.report.is_checked]
        text = "is still checking its disk, so its content does not count"
        checking = [findings.Gap(f"{node.id} {text}", is_in_progress=True) for node in unchecked]
        return self.index_gaps() + checking


@dataclass(frozen=True)
class Status:
    """
    The result of an assessment.

    :param counted: the verdict and number of files of each group that has something to report.
    """

    survey: Survey
    counted: Sequence[tuple[Verdict, int]]

    def files(self, only_coded: bool = False) -> Counter[Condition]:
        """Return the number of files in each condition."""
        counts = Counter[Condition]()
        for verdict, count in self.counted:
            if verdict.is_coded or not only_coded:
                counts.update(dict.fromkeys(verdict.conditions, count))
        return counts

    def cluster_findings(self) -> list[findings.Finding]:
        """Return the problems that the index does not show."""
        survey, cluster, found = self.survey, self.survey.cluster, []
        unavailable, at_risk = findings.Verdict.UNAVAILABLE, findings.Verdict.AT_RISK
        if cluster.topology.is_single_node:  # its plain files are not indexed
            for node in cluster.down(cluster.topology.zones):
                text = f"the only disk, on {node}, is unavailable; check that it is mounted"
                step = "mount the disk, or restore a backup if it has failed"
                found.append(
                    findings.Finding(Code.DISK_UNAVAILABLE, about(Kind.REDUNDANCY), text, step, unavailable)
                )
        if survey.is_bucket_down:
            text = "S3 is unavailable, so the content in it cannot be read"
            step = "check the S3 service and the node's log"
            found.append(
                findings.Finding(
                    Code.S3_UNAVAILABLE, about(Kind.REDUNDANCY), text, step, unavailable, alarm="s3_outage"
                )
            )
        if survey.quorum is not None and (actual := survey.quorum.tolerance(cluster)) < survey.target:
            voters = survey.quorum.voters
            text = (
                f"Raft has tolerance {max(actual, 0)} and target {survey.target}, with {sum(voters.values())} of "
                f"{len(voters)} voters available; it needs {2 * survey.target + 1} in separate zones"
            )
            step = "start the voters that are down, or add nodes"
            found.append(findings.Finding(Code.RAFT_BELOW_TARGET, about(Kind.REDUNDANCY), text, step, at_risk))
        return [*found, *survey.alarms]

    @property
    def has_findings(self) -> bool:
        """Whether a problem was found."""
        files = self.files()
        return any(files[condition] for condition in FINDINGS) or bool(self.cluster_findings())


async def take_survey(
    context: StorageContext, raft: ClusterStatus | None = None, skip_suspected: bool = False
) -> Survey:
    """
    Probe the nodes and read the groups.

    :param raft: this node's Raft status, if it has one.
    :param skip_suspected: whether a suspected node counts as down without a new probe, and S3 is not probed.
    """
    cluster = await probe_cluster(context, skip_suspected)
    root = await read_root(context)
    stored = topology_of(root)
    is_partial = stored.is_single_node and not cluster.topology.is_single_node
    # A walk that ended after the groups were read would leave no trace, so look for walks first.
    is_walking = bool(await WALKS.read_page(context.metadata, limit=1))
    return Survey(
        cluster=cluster,
        groups=await read_groups(context, cluster),
        policy=own_policy(root),
        absent=sorted(cluster.topology.zones.keys() - stored.zones.keys()) if is_partial else (),
        is_bucket_down=not skip_suspected and cluster.has_bucket and not await probe_bucket(context),
        is_walking=is_walking,
        alarms=await read_alarm(context, BUCKET_CONTENT) if cluster.has_bucket else (),
        quorum=None if raft is None else await _quorum(context, cluster, raft),
    )


async def _quorum(context: StorageContext, cluster: Cluster, status: ClusterStatus) -> Quorum:
    """Match voters with instances. ``raft.node_id`` may differ from the instance ID, but the URL is the same."""
    by_url = {each.api_endpoint: each.id for each in await context.metadata.instances()}
    raft, voters = status.raft, {}
    connected = {raft.node_id, *status.connected} - {each.node_id for each in raft.rejected_members}
    for member in raft.membership.members:
        node = member.node_id
        if node not in cluster.nodes:
            node = by_url.get(member.api_endpoint, node)
        if member.voter:
            # The connection to a frozen node stays open for a while, but the probe fails.
            voters[node] = member.node_id in connected and (node not in cluster.nodes or cluster.is_up(node))
    return Quorum(voters)


async def count_files(context: StorageContext, group: Group) -> int:
    """Return the number of files in a group."""
    return await context.metadata.count_records(*prefix_range(group.prefix))


async def read_status(
    context: StorageContext,
    raft: ClusterStatus | None = None,
    *,
    count_single_copies: bool = False,
    skip_suspected: bool = False,
) -> Status:
    """
    Assess the cluster. See :func:`take_survey` for the parameters.

    :param count_single_copies: whether to count the intentional single copies, which may be all files.
    """
    survey = await take_survey(context, raft, skip_suspected)
    counted = []
    for group in survey.groups:
        verdict = judge(group, survey.cluster)
        if verdict.conditions and (count_single_copies or Condition.SINGLE_COPY not in verdict.conditions):
            # Files that left the group since it was listed may be in another deficient one that was not listed.
            counted.append((verdict, max(1, await count_files(context, group))))
    return Status(survey, counted)


@dataclass(frozen=True)
class ListedFile:
    """A file and the assessment of its group."""

    path: str
    conditions: tuple[Condition, ...]
    tolerance: int
    target: int
    reason: str


async def list_files(
    context: StorageContext, survey: Survey, conditions: Collection[Condition], after: str, limit: int
) -> tuple[list[ListedFile], str | None]:
    """
    Return a page of the files that are in any of ``conditions``, and the cursor of the next page, if any.

    :param after: the previous page's cursor, or an empty string.
    """
    files: list[ListedFile] = []
    remaining = limit
    for group in survey.groups:
        start, end = prefix_range(group.prefix)
        if end <= after or not set(conditions).intersection((verdict := judge(group, survey.cluster)).conditions):
            continue
        reason = explain(verdict, survey.cluster)
        for key, _ in await context.metadata.records(max(start, after + SEPARATOR), end, remaining):
            if (inode := await context.metadata.get_by_id(key.removeprefix(group.prefix))) is not None:
                path = await display_path(context.metadata, inode.path)
                files.append(ListedFile(path, verdict.conditions, verdict.tolerance, verdict.target, reason))
            remaining -= 1
            if not remaining:
                return files, key
    return files, None
