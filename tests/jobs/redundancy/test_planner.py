"""Properties of the planner on random clusters, goals and layouts."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from callfs.metadata.storage.layout import BUCKET, Layout
from callfs.metadata.storage.stored import COPIES, S3, Goal, shard_counts
from callfs.metadata.storage.topology import NodeReport, Topology
from callfs.storage.placement.cluster import SLOTS, Cluster, NodeState
from callfs.storage.placement.planner import Planner

FORMS = st.sampled_from([COPIES, "2+1", "4+2", "1+1", "5+1"])


def cluster_of(zones, down=(), free=None):
    nodes = {
        node: NodeState(id=node, is_up=node not in down, report=NodeReport((free or {}).get(node)))
        for node in zones
    }
    return Cluster(nodes=nodes, topology=Topology(zones), has_bucket=True)


@st.composite
def situations(draw):
    zones = {
        f"n{number}": zone
        for number, zone in enumerate(draw(st.lists(st.sampled_from("abcde"), min_size=1, max_size=6)))
    }
    nodes = st.sampled_from(sorted(zones))
    cluster = cluster_of(zones, draw(st.sets(nodes, max_size=1)))
    form = draw(FORMS)
    if counts := shard_counts(form):
        pieces = Counter(draw(st.lists(nodes, min_size=counts[0], max_size=sum(counts))))
    else:
        pieces = Counter(draw(st.sets(nodes, min_size=1, max_size=3)))
    goal = Goal(draw(st.sampled_from([None, 0, 1, 2])), draw(FORMS | st.just(S3)), is_pinned=draw(st.booleans()))
    return cluster, Layout(form, dict(pieces)), goal


@settings(max_examples=500)
@given(situations())
def test_planning_comes_to_rest_without_losing_protection(situation):
    cluster, layout, goal = situation
    planner, zone_of = Planner(cluster=cluster, receivers=cluster.receivers()), cluster.topology.zone_of
    for _ in range(3):
        if (wanted := planner.plan(layout, goal)) is None:
            break
        if not goal.is_pinned:
            floor = min(layout.tolerance(zone_of), cluster.topology.target(goal.survive))
            assert wanted.tolerance(zone_of) >= floor
        assert not cluster.down(wanted.intact.keys() - layout.intact.keys())
        layout = wanted
    else:
        raise AssertionError(f"still changing: {layout}")
    if not goal.is_pinned and not cluster.down(cluster.nodes):
        assert layout.tolerance(zone_of) >= cluster.topology.target(goal.survive or 0)


def test_shards_move_only_for_a_higher_tolerance():
    cluster, piled, goal = (
        cluster_of({node: node for node in "abc"}),
        Layout("4+2", {"a": 3, "b": 3}),
        Goal(1, "4+2"),
    )
    assert Planner(cluster=cluster, receivers="abc").plan(piled, goal).intact == {"a": 2, "b": 2, "c": 2}
    assert Planner(cluster=cluster, receivers=["a", "b", BUCKET]).plan(piled, goal) is None
    pinned = Goal(1, "5+1", is_pinned=True)
    assert Planner(cluster=cluster, receivers="abc").plan(Layout("5+1", {"a": 3, "b": 3}), pinned) is None


def test_pinned_shards_use_other_nodes_once_a_chosen_one_is_lost():
    cluster = cluster_of({name: name for name in "abcd"}, down="c")
    planner = Planner(cluster=cluster, receivers=cluster.receivers(), lost="c")
    goal = Goal(1, "4+2", is_pinned=True, nodes=tuple("abc"))
    assert planner.plan(Layout("4+2", dict.fromkeys("abc", 2)), goal).intact == dict.fromkeys("abd", 2)


def test_merging_zones_deletes_no_copy():
    cluster = cluster_of(dict.fromkeys("abc", "rack"))
    planner, layout = Planner(cluster=cluster, receivers=cluster.receivers()), Layout(COPIES, {"a": 1, "b": 1})
    assert planner.plan(layout, Goal(1)) is None
    assert planner.plan(layout, Goal(0)).intact == {"a": 1}


def test_replacing_a_copy_keeps_those_that_share_a_zone():
    cluster = cluster_of(dict(zip("abcd", "1122", strict=True)))
    planner = Planner(cluster=cluster, receivers=cluster.receivers(), leaving="c")
    assert planner.plan(Layout(COPIES, dict.fromkeys("abc", 1)), Goal(2)).intact.keys() == set("abd")


def test_emptier_nodes_are_chosen_more_often():
    cluster = cluster_of({"large": "a", "small": "b"}, free={"large": 4 << 40, "small": 1 << 40})
    chosen = Counter(cluster.ranked(cluster.nodes, slot)[0] for slot in range(SLOTS))
    assert 3 < chosen["large"] / chosen["small"] < 6


def test_background_copies_leave_room_for_uploads():
    def accepts(free, used):
        return NodeState(id="a", report=NodeReport(free << 30, used << 30)).accepts_background()

    assert [accepts(11, 89), accepts(9, 91), accepts(21, 979), accepts(19, 981)] == [True, False, True, False]


@pytest.mark.parametrize(("zones", "lost", "is_replaced"), [("xxxxxxxx", "a", True), ("xxyyzz", "ab", False)])
def test_shards_of_lost_nodes_are_replaced_for_a_gain_that_costs_no_zone(zones, lost, is_replaced):
    topology = Topology(dict(zip("abcdefgh", zones, strict=False)))
    nodes = {name: NodeState(id=name, is_up=name not in lost) for name in topology.zones}
    state = Cluster(nodes=nodes, topology=topology)
    planner = Planner(cluster=state, receivers=state.receivers(), lost=set(lost))
    wanted = planner.plan(Layout("4+2", dict.fromkeys("abcdef", 1)), Goal(1, "4+2"))
    assert (wanted is not None and "a" not in wanted.intact) == is_replaced
