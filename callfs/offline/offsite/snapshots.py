"""
The snapshots that CallFS has made, and the decisions about them.

A snapshot holds the content of one backup's directory, and its tags repeat a part of the manifest. Snapshots are
ordered by their claims and then by their numbers, so that neither a wrong clock nor a new backup disk changes their
order. Snapshots without these tags are ignored.

Every snapshot has the tags ``callfs``, ``store``, ``node``, ``at`` in microseconds, and ``sequence``. Optional tags
are ``includes-s3``, ``incomplete``, ``gap``, and the rotation's rules ``daily``, ``weekly`` and ``monthly``.
:mod:`callfs.offline.offsite.line_tags` has those of the line and the position.

The tag ``term`` is the sequence number at which the sender took over, or 0. Above 0, the tag ``node`` ends in
``@<term>``, ``installation`` names the sender, and ``replaces`` lists its predecessors. A snapshot is
numbered after the earlier ones of both its node and the cluster.

A *stray* is a snapshot that a replaced installation sent after the takeover without knowing of it. The owner's
rules do not count it.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote

from msgspec.structs import asdict, replace

from callfs.migrations.backups import NUMBERED_APART, convert_tags
from callfs.offline.backup.retention import select_kept
from callfs.offline.choice import comparable, passed_over, refusal
from callfs.offline.claims import Claim, installations_in
from callfs.offline.continuity import Copy, place
from callfs.offline.generation import CLUSTER, About, Line, Periods
from callfs.offline.lineage import ORIGINAL
from callfs.offline.lines import acting_as, choose, heads, is_diverged, is_same_line, may_expire
from callfs.offline.offsite import line_tags
from callfs.offline.reporting import SILENT, CommandFailed, Reporter
from callfs.storage.findings import time_text

TAG = "callfs"
_S3_TAG, _INCOMPLETE_TAG = "includes-s3", "incomplete"
_GAP_TAG = "gap"


class Snapshot(NamedTuple):
    """
    A snapshot.

    :param about: the fields of the manifest that its tags have.
    :param is_complete: whether the backup lacked nothing.
    :param has_gap: whether it omits content on other nodes or, unless its owner chose that, in S3.
    :param is_numbered_apart: whether its number counts only the snapshots of its own node or cluster.
    """

    id: str
    about: About
    is_complete: bool = True
    has_gap: bool = False
    is_numbered_apart: bool = False

    @property
    def claim(self) -> Claim:
        """The claim of its sender."""
        return self.about.claim

    @property
    def position(self) -> tuple[Claim, int, int]:
        """The key that orders the snapshots of a store."""
        return self.claim, self.about.sequence, self.about.at

    def __str__(self) -> str:
        return f"{self.id[:8]} ({time_text(self.about.at)}{'' if self.is_complete else ', incomplete'})"


def tags_for(snapshot: Snapshot) -> list[str]:
    """Return the tags of a snapshot."""
    about, claim = snapshot.about, snapshot.claim
    fields = {"store": about.store_id, "node": about.instance_id, "sequence": about.sequence, "at": about.at}
    fields |= {name: count for name, count in asdict(about.periods).items() if count}
    fields["term"] = claim.term
    if claim.term:
        fields["node"] = f"{about.instance_id}@{claim.term}"
        fields["replaces"] = ".".join(sorted(claim.replaces))
    if claim.term or claim.installation != ORIGINAL:
        fields["installation"] = claim.installation
    tags = [TAG, *(f"{name}={quote(str(value), safe='*@')}" for name, value in fields.items())]
    if snapshot.has_gap:
        tags.append(_GAP_TAG)
    if about.includes_s3:
        tags.append(_S3_TAG)
    if not snapshot.is_complete:
        tags.append(_INCOMPLETE_TAG)
    if about.line is not None:
        tags += line_tags.tags_of(about.line, about.position)
    return tags


def parse_snapshots(listing: str) -> list[Snapshot]:
    """Return the snapshots of CallFS in the output of ``restic snapshots --json``, oldest first."""
    found = []
    for each in json.loads(listing) or ():
        tags = {name: unquote(value) for name, _, value in (tag.partition("=") for tag in each.get("tags") or ())}
        if TAG not in tags:
            continue
        tags = convert_tags(tags)
        with suppress(KeyError, ValueError):
            replaces = frozenset(filter(None, tags.get("replaces", "").split(".")))
            claim = Claim(int(tags["term"]), tags.get("installation", ORIGINAL), replaces)
            line, position = line_tags.parse(each["tags"])
            about = About(
                instance_id=tags["node"].rpartition("@")[0] if claim.term else tags["node"],
                store_id=tags["store"],
                at=int(tags["at"]),
                sequence=int(tags["sequence"]),
                includes_s3=_S3_TAG in tags,
                periods=Periods(*(int(tags.get(name, 0)) for name in Periods.__struct_fields__)),
                position=position,
                claim=claim,
                line=line,
            )
            found.append(
                Snapshot(each["id"], about, _INCOMPLETE_TAG not in tags, _GAP_TAG in tags, NUMBERED_APART in tags)
            )
    return sorted(found, key=lambda each: each.position)


def series_of(about: About, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """
    Return the snapshots with the content of a backup's node or cluster, in either form, oldest first.

    The strays are omitted, and so are the diverged snapshots of other lines.
    """
    of_store = _of_store(about, snapshots)
    strays = {each.id for each in _strays(of_store)}
    series = [
        each
        for each in of_store
        if each.id not in strays
        and (about.instance_id == CLUSTER or each.about.instance_id in (about.instance_id, CLUSTER))
        and (not is_diverged(each.about) or is_same_line(each.about, about))
    ]
    return sorted(series, key=lambda each: (each.about.sequence, each.about.at))


def manifests_of(about: About, snapshots: Sequence[Snapshot]) -> list[About]:
    """Return the manifests of all snapshots of a backup's store, for :mod:`callfs.offline.lines`."""
    return [each.about for each in _of_store(about, snapshots)]


def snapshot_of(about: About, snapshots: Sequence[Snapshot]) -> Snapshot:
    """Return the snapshot that one of those manifests belongs to."""
    return next(each for each in snapshots if each.about is about)


def next_snapshot(about: About, copy: Copy, snapshots: Sequence[Snapshot], is_forced: bool = False) -> Snapshot:
    """Return the snapshot that a backup will become, without an ID."""
    about = place(about, copy, manifests_of(about, snapshots), is_forced)
    kinds = (about.instance_id, CLUSTER)
    earlier = [
        each
        for each in _of_store(about, snapshots)
        if about.instance_id == CLUSTER or each.about.instance_id in kinds
    ]
    return Snapshot("", replace(about, sequence=max(about.claim.term, _next_number(earlier))))


def standing(about: About, installation: str, line: int | None, snapshots: Sequence[Snapshot]) -> About | None:
    """
    Return the manifest by which a store expires snapshots now, or ``None`` if it has sent none.

    :param line: the number of the line of its last snapshot, if that is known.
    """
    of_store = manifests_of(about, snapshots)
    owner = max((each.claim for each in of_store if not is_diverged(each)), default=Claim())
    series = [each for each in of_store if each.instance_id == about.instance_id]
    if owner.installation == installation:
        return acting_as(series, line) if series else about
    if installation not in installations_in([each.claim for each in of_store]):
        return None
    sent = [each for each in heads(series) if each.claim.installation == installation]
    own = next((each for each in sent if each.line and each.line.number == line), about)
    return replace(own, claim=Claim(0, installation), line=replace(own.line or Line(0, 0), is_diverged=True))


def select_expired(
    about: About,
    snapshots: Sequence[Snapshot],
    keep: int,
    periods: Periods,
    has_gap: bool,
    continued: str | None = None,
) -> list[Snapshot]:
    """
    Return the snapshots that the rules of a backup's node or cluster do not select.

    The rules also cover the server's earlier form: the node that became this cluster, or the cluster that was
    restored onto this node.

    :param about: the result of :func:`standing`.
    :param has_gap: whether the newest one omits content that is wanted. The last one with it then stays.
    :param continued: the node whose scheduled backups have become those of the cluster, if any.
    """
    by_node: dict[str, list[Snapshot]] = {}
    for each in series_of(about, snapshots):
        if may_expire(about, each.about):
            by_node.setdefault(each.about.instance_id, []).append(each)
    if not (own := by_node.pop(about.instance_id, [])):
        return []
    expired = _unselected(own, keep, periods, has_gap)
    # Each is judged separately, so that the snapshots of several nodes do not displace each other.
    for earlier in by_node.values():
        if later := _continuation(earlier[-1], own, continued):
            expired += [each for each in _unselected(earlier + later, keep, periods, has_gap) if each in earlier]
    return expired


def _continuation(last: Snapshot, own: list[Snapshot], continued: str | None) -> list[Snapshot]:
    """Return the own snapshots that have replaced another series, or none if its job may still be running."""
    if last.about.instance_id == continued:
        return [each for each in own if not each.is_numbered_apart and each.position > last.position]
    return [each for each in own if each.claim > last.claim]


def _unselected(series: Sequence[Snapshot], keep: int, periods: Periods, has_gap: bool) -> list[Snapshot]:
    kept = select_kept([each.about for each in series], keep, periods)
    complete = [index for index, each in enumerate(series) if each.is_complete]
    # An incomplete snapshot that stays also keeps the last complete one before it, which may have what it lacks.
    for index in sorted(kept):
        kept.update([earlier for earlier in complete if earlier <= index][-1:])
    if has_gap:
        kept.update([index for index, each in enumerate(series) if each.about.includes_s3][-1:])
        kept.update([index for index in complete if not series[index].has_gap][-1:])
    return [each for index, each in enumerate(series) if index not in kept]


def select_snapshot(
    snapshots: Sequence[Snapshot], wanted: str | None, node: str | None = None, report: Reporter = SILENT
) -> Snapshot:
    """
    Return the snapshot to restore, and warn of those that it passes over.

    :param wanted: the start of its ID, or ``None`` for the newest of the line that prevails.
    :param node: the node to prefer if several nodes of one store send their own backups.
    :raises CommandFailed: there is none, or the choice is ambiguous.
    """
    if not snapshots:
        raise CommandFailed("the repository has no backup of CallFS; check its address")
    if wanted is not None:
        matches = [each for each in snapshots if each.id.startswith(wanted)]
        if len(matches) != 1:
            raise CommandFailed(f"{wanted} does not identify a snapshot. These exist: {describe(snapshots)}")
        chosen, named = matches[0], []
    else:

        def selector(about: About) -> str:
            return f"--snapshot {snapshot_of(about, snapshots).id[:8]}"

        newest = _newest(snapshots, node).about
        choice = choose(newest, comparable(newest, manifests_of(newest, snapshots), node))
        if choice.chosen is None:
            raise CommandFailed(refusal(choice, selector))
        for warning in passed_over(choice, selector):
            report.warn(f"Warning: {warning}.")
        chosen, named = snapshot_of(choice.chosen, snapshots), choice.others
    for warning in _choice_warnings(chosen, [each for each in snapshots if each.about not in named]):
        report.warn(f"Warning: {warning}.")
    return chosen


def _newest(snapshots: Sequence[Snapshot], node: str | None) -> Snapshot:
    """Return the owner's newest snapshot."""
    # A diverged snapshot counts only if those of the owner have been removed.
    snapshots = sorted(snapshots, key=lambda each: not is_diverged(each.about))
    owners = {each.about.store_id: (each.claim, is_diverged(each.about)) for each in snapshots}
    owned = [each for each in snapshots if (each.claim, is_diverged(each.about)) == owners[each.about.store_id]]
    last = {_origin(each.about): each for each in owned}.values()
    newest = [each for each in last if not any(_supersedes(other, each) for other in last)]
    if len(owners) == 1 and not any(each.about.instance_id == CLUSTER for each in newest):
        newest = [each for each in newest if each.about.instance_id == node] or newest
    if len(newest) > 1:
        raise CommandFailed(
            "the repository has the backups of several servers; choose one with --snapshot. The newest of each "
            f"are: {describe(newest)}"
        )
    return newest[0]


def _choice_warnings(chosen: Snapshot, snapshots: Sequence[Snapshot]) -> Iterator[str]:
    """Yield the snapshots that a restore passes over, although they may have more."""
    of_store = _of_store(chosen.about, snapshots)
    strays = _strays(of_store)
    # The numbers of snapshots without a line can start again at 1, so only their dates show that they are later.
    later = [
        each
        for each in of_store
        if each.claim < chosen.claim
        and (each in strays or (each.about.line is None and each.about.at > chosen.about.at))
    ]
    if later:
        yield (
            f"these later snapshots are skipped, because a replaced installation sent them: "
            f"{', '.join(map(str, later))}. Stop that machine's backups. To restore one, add --snapshot ID"
        )
    complete = [each for each in series_of(chosen.about, snapshots) if each.is_complete and not each.has_gap]
    if complete and (chosen.has_gap or not chosen.is_complete):
        yield f"the snapshot {chosen} lacks some content; the last complete one is {complete[-1]}"


def _supersedes(one: Snapshot, other: Snapshot) -> bool:
    """Return whether a cluster's snapshot is known to be newer than that of a node, or the reverse."""
    return (
        one.about.store_id == other.about.store_id
        and CLUSTER in (one.about.instance_id, other.about.instance_id)
        and not one.is_numbered_apart
        and one.about.sequence > other.about.sequence
    )


def _of_store(about: About, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    return [each for each in snapshots if each.about.store_id == about.store_id]


def _strays(of_store: Sequence[Snapshot]) -> list[Snapshot]:
    claims = {each.claim for each in of_store}
    return [
        each
        for each in of_store
        if not is_diverged(each.about)
        and any(claim > each.claim and claim.term <= each.about.sequence for claim in claims)
    ]


def _next_number(snapshots: Sequence[Snapshot]) -> int:
    return 1 + max((each.about.sequence for each in snapshots), default=0)


def _origin(about: About) -> tuple[str, str]:
    return about.store_id, about.instance_id


def describe(snapshots: Sequence[Snapshot]) -> str:
    by_origin: dict[tuple[str, str], list[str]] = {}
    for each in snapshots:
        by_origin.setdefault(_origin(each.about), []).append(str(each))
    return "; ".join(
        f"{', '.join(names)} of {'the cluster' if node == CLUSTER else f'node {node}'} with the store {store}"
        for (store, node), names in by_origin.items()
    )
