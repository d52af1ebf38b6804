"""
The planner, a pure function that returns a better layout for a file, if there is one.

It moves a piece only for a strict improvement, so repeated planning always comes to rest.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.metadata.storage.layout import BUCKET, Layout, tolerance
from callfs.metadata.storage.stored import COPIES, S3, Goal, shard_counts
from callfs.storage.placement.cluster import Cluster


@dataclass(frozen=True, kw_only=True)
class Planner:
    """
    The conditions under which layouts are planned.

    :param receivers: the locations that may receive new pieces.
    :param lost: the nodes whose pieces should be replaced. They stay listed until that raises the tolerance.
    :param leaving: the nodes whose pieces must go, even if they cannot be replaced.
    :param slot: selects among equally good nodes.
    """

    cluster: Cluster
    receivers: Collection[str]
    lost: Collection[str] = ()
    leaving: Collection[str] = ()
    slot: int = 0

    def plan(self, layout: Layout, goal: Goal) -> Layout | None:
        """Return the layout to change to, or ``None`` if there is nothing to do at present."""
        form = self.form_for(layout, goal)
        if form != layout.form and (converted := self._converted(layout, goal, form)) is not None:
            return converted
        return self._copies(layout, goal) if layout.form == COPIES else self._shards(layout, goal)

    def _converted(self, layout: Layout, goal: Goal, form: str) -> Layout | None:
        """Return the layout in another form. Unless a client chose that form, it must protect the file."""
        if goal.survive is None and not goal.is_pinned:
            # Without a policy, keep the protection that the file has.
            goal = replace(goal, survive=min(1, max(0, layout.tolerance(self.cluster.topology.zone_of))))
        wanted = (self._copies if form == COPIES else self._shards)(Layout(form, {}), goal)
        is_exempt = goal.is_pinned and form != COPIES
        return wanted if wanted is not None and (is_exempt or self._meets_target(wanted, goal)) else None

    def form_for(self, layout: Layout, goal: Goal) -> str:
        """Return the form of layout to aim at. It is whole copies if the cluster is too small for the shards."""
        counts = shard_counts(goal.form)
        if counts is None:
            return COPIES
        nodes = [node.id for node in self.cluster.nodes.values() if node.has_disk and not node.is_draining]
        if goal.is_pinned or self.cluster.has_shards_in_bucket:
            return goal.form
        if not nodes or (layout.form == goal.form and self._meets_target(layout, goal)):
            return layout.form
        best = Layout(goal.form, Counter(self.cluster.spread(sum(counts), nodes)))
        return goal.form if self._meets_target(best, goal) else COPIES

    def _meets_target(self, layout: Layout, goal: Goal) -> bool:
        topology = self.cluster.topology
        return layout.tolerance(topology.zone_of, self.leaving) >= topology.target(goal.survive or 0)

    def _is_staying(self, location: str) -> bool:
        is_known = location == BUCKET or location in self.cluster.nodes
        return is_known and location not in self.lost and location not in self.leaving

    def _receiving_nodes(self) -> list[str]:
        nodes = (each for each in self.receivers if each != BUCKET and self._is_staying(each))
        return self.cluster.ranked(nodes, self.slot)

    def _copies(self, layout: Layout, goal: Goal) -> Layout | None:
        wants_bucket = S3 in (goal.form, goal.replica)
        has_bucket = wants_bucket and (BUCKET in layout.intact or BUCKET in self.receivers)
        count = self._copies_on_disks(layout, goal, has_bucket)
        nodes = self._nodes_for_copies(layout, goal, count)
        is_complete = len(nodes) == count and has_bucket == wants_bucket
        # Keep a copy on a lost node, or a second copy in one zone, until a better one can replace it.
        spare = [each for each in layout.intact if each != BUCKET and each not in (*nodes, *self.leaving)]
        spare = sorted(spare, key=lambda node: not self._is_staying(node))
        spare = spare[: max(0, max(count, self._copies_to_keep(layout, goal)) - len(nodes))]
        pieces = dict.fromkeys((*nodes, *spare, *([BUCKET] if has_bucket else [])), 1)
        wanted = Layout(COPIES, pieces)
        if not pieces or wanted == layout:
            return None
        if not pieces.keys() <= layout.intact.keys() or self._has_leaving(layout):
            return wanted
        return wanted if is_complete and not self.cluster.down(pieces) else None

    def _has_leaving(self, layout: Layout) -> bool:
        return any(node in layout.intact or node in layout.damaged for node in self.leaving)

    def _copies_on_disks(self, layout: Layout, goal: Goal, has_bucket: bool) -> int:
        if goal.form == S3 and (has_bucket or not layout.intact.keys() - {BUCKET}):
            return int(goal.replica == COPIES)
        if goal.survive is None:
            return max(1, len({*layout.intact, *layout.damaged} - {BUCKET}))
        return self.cluster.topology.target(goal.survive) + 1

    def _copies_to_keep(self, layout: Layout, goal: Goal) -> int:
        """Return how many existing copies the policy asks for. Having too few zones is no reason to delete them."""
        holders = len({*layout.intact, *layout.damaged} - {BUCKET})
        return 0 if goal.form == S3 or goal.survive is None else min(holders, goal.survive + 1)

    def _nodes_for_copies(self, layout: Layout, goal: Goal, count: int) -> list[str]:
        """Prefer the pinned node, then those with a copy, then those whose copy is damaged."""
        states = self.cluster.nodes
        holders = [node for node in layout.intact if node != BUCKET and self._is_staying(node)]
        holders.sort(key=lambda node: (not states[node].is_up, states[node].is_draining))
        others = sorted(self._receiving_nodes(), key=lambda node: node not in layout.damaged)
        candidates = sorted(dict.fromkeys((*holders, *others)), key=lambda node: node not in goal.nodes)
        return candidates[:count] if goal.survive is None else self.cluster.in_distinct_zones(candidates, count)

    def _shards(self, layout: Layout, goal: Goal) -> Layout | None:
        candidates = self._shard_receivers(goal)
        if not candidates:
            return None
        lost = sorted(layout.intact.keys() & self.cluster.nodes.keys() & (set(self.lost) - set(self.leaving)))
        wanted = self._refilled(layout, candidates, lost)
        # A lost node may return, so its shards are given up only if that raises the tolerance.
        for count in reversed(range(len(lost))):
            if self._survives_more(replaced := self._refilled(layout, candidates, lost[:count]), wanted):
                wanted = replaced
        return None if wanted == layout else wanted

    def _survives_more(self, new: Layout, old: Layout) -> bool:
        """Compare without the lost nodes. A gain in nodes counts too, unless it costs a zone if they return."""
        zone_of = self.cluster.topology.zone_of
        gains_zone, gains_node = (
            new.tolerance(by, self.lost) > old.tolerance(by, self.lost) for by in (zone_of, str)
        )
        return gains_zone or (gains_node and new.tolerance(zone_of) >= old.tolerance(zone_of))

    def _refilled(self, layout: Layout, candidates: Sequence[str], kept: Collection[str]) -> Layout:
        """Return a complete layout, in which only the lost nodes in ``kept`` retain their shards."""
        spared = {node: layout.intact[node] for node in kept}
        pieces = Counter(
            {location: count for location, count in layout.intact.items() if self._is_staying(location)}
        )
        missing = sum(shard_counts(layout.form) or ()) - pieces.total() - sum(spared.values())
        pieces.update(self.cluster.spread(missing, candidates, pieces))
        if pieces and not self.cluster.down(pieces):
            pieces = self._better_spread(pieces, layout.needed, candidates)
        return Layout(layout.form, dict(pieces) | spared)

    def _shard_receivers(self, goal: Goal) -> Sequence[str]:
        if self.cluster.has_shards_in_bucket:
            return [BUCKET] if BUCKET in self.receivers else []
        nodes = self._receiving_nodes()
        is_confined = bool(goal.nodes) and all(
            self._is_staying(node) and not self.cluster.nodes[node].is_draining for node in goal.nodes
        )
        return [node for node in nodes if node in goal.nodes] if is_confined else nodes

    def _better_spread(self, pieces: Counter[str], needed: int, candidates: Sequence[str]) -> Counter[str]:
        """Return the most tolerant layout that the fewest moves reach. A single move may gain nothing."""
        zone_of = self.cluster.topology.zone_of
        best, trial = pieces, pieces.copy()
        while BUCKET not in (*trial, *candidates):
            by_zone = Counter(zone_of(node) for node in trial.elements())
            source = max(+trial, key=lambda node: (by_zone[zone_of(node)], trial[node]))
            (target,) = self.cluster.spread(1, candidates, trial)
            if by_zone[zone_of(source)] - by_zone[zone_of(target)] < 2:
                break
            trial[source] -= 1
            trial[target] += 1
            if tolerance(+trial, needed, zone_of) > tolerance(best, needed, zone_of):
                best = +trial
        return best
