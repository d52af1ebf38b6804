"""The pure assessment of groups, of Raft's quorum and of a planned stop."""

import pytest

from callfs.fs.policies import shortcomings
from callfs.jobs.redundancy.description import describe
from callfs.jobs.redundancy.safe_stop import cluster_obstacles, groups_needing
from callfs.jobs.redundancy.status import Status, Survey
from callfs.metadata.storage.layout import BUCKET, Group, Layout
from callfs.metadata.storage.policy import StoragePolicy
from callfs.metadata.storage.stored import COPIES, S3, Goal
from callfs.metadata.storage.topology import NodeReport, Topology
from callfs.storage.placement.assessment import Quorum, explain, judge
from callfs.storage.placement.cluster import Cluster, NodeState


def cluster(names="abc", *, down="", unchecked="", full="", zones=None):
    """Return a cluster whose nodes have one letter as their names."""
    nodes = {
        name: NodeState(
            id=name,
            is_up=name not in down,
            report=NodeReport(0 if name in full else None, is_checked=name not in unchecked),
        )
        for name in names
    }
    return Cluster(nodes=nodes, topology=Topology(dict(zip(names, zones or names, strict=True))), has_bucket=True)


def group(intact, damaged="", form=COPIES, **goal):
    """Return a group with a piece on each letter's node. ``3`` stands for the bucket."""

    def counts(letters):
        return {BUCKET if each == "3" else each: letters.count(each) for each in letters}

    return Group("", Goal(**{"survive": 1, "form": form} | goal), Layout(form, counts(intact), counts(damaged)))


def survey(nodes, *groups, survive=1, **fields):
    return Survey(cluster=nodes, groups=groups, policy=StoragePolicy(survive=survive), **fields)


@pytest.mark.parametrize(
    ("files", "nodes", "conditions"),
    [
        (group("ab"), cluster(), ""),
        (group("ab"), cluster(down="c"), ""),
        (group("ab"), cluster(down="a"), "at_risk"),
        (group("ab"), cluster(unchecked="a"), "at_risk"),
        (group("ax"), cluster(), "at_risk"),
        (group("ab"), cluster(zones="xxy"), "at_risk"),
        (group("ab"), cluster(down="ab"), "unreadable"),
        (group("a", "b"), cluster(), "at_risk damaged"),
        (group("a", "b"), cluster(down="a"), "unreadable damaged"),
        (group("", "ab"), cluster(), "lost"),
        (group("ab", survive=2), cluster(), "below_target"),
        (group("ab", survive=2), cluster("ab"), ""),
        (group("a", survive=None), cluster(), "unprotected"),
        (group("ab", survive=None), cluster(down="a"), "at_risk"),
        (group("a", survive=0), cluster(), "single_copy"),
        (group("a", survive=0), cluster(down="a"), "unreadable"),
        (group("ab", survive=0), cluster(), "moving"),
        (group("a"), cluster("a"), "single_copy"),
        (group("a", survive=None), cluster("a"), "single_copy"),
        (group("a", replica=S3), cluster("a"), "missing_replica"),
        (group("a", survive=None, replica=S3), cluster(), "at_risk missing_replica"),
        (group("a3", survive=None, replica=S3), cluster(down="a"), ""),
        (group("aabbcc", form="4+2"), cluster(), ""),
        (group("aaabbb", form="4+2", survive=None), cluster(), "at_risk"),
        (group("aabbc", form="4+2"), cluster(), "at_risk damaged"),
        (group("abcde", "f", form="4+2"), cluster("abcdef"), "damaged"),
        (group("aab", "bcc", form="4+2"), cluster(), "lost"),
    ],
)
def test_conditions(files, nodes, conditions):
    assert " ".join(judge(files, nodes).conditions) == conditions


def test_the_reason_names_the_nodes():
    nodes = cluster(down="b")
    assert explain(judge(group("ab", "c"), nodes), nodes) == (
        "copies damaged on c; unavailable on b; intact on a; tolerance 0, target 1"
    )


@pytest.mark.parametrize(
    ("zones", "inactive", "tolerance", "critical"),
    [("xyz", "", 1, []), ("xyz", "a", 0, []), ("xxy", "", 0, ["x"]), ("xxx", "", 0, []), ("xyz", "ab", -1, [])],
)
def test_quorum(zones, inactive, tolerance, critical):
    nodes, quorum = cluster(zones=zones), Quorum({name: name not in inactive for name in "abc"})
    assert (quorum.tolerance(nodes), quorum.critical_zones(nodes)) == (tolerance, critical)


@pytest.mark.parametrize(
    ("found", "is_healthy"),
    [
        (survey(cluster()), True),
        (survey(cluster(down="a")), True),
        (survey(cluster("a")), True),
        (survey(cluster("a", down="a")), False),
        (survey(cluster(unchecked="a")), False),
        (survey(cluster(), is_walking=True), False),
        (survey(cluster(), quorum=Quorum({"a": True, "b": True, "c": False})), False),
        (survey(cluster(), quorum=Quorum({"a": True, "b": True, "c": False}), survive=0), True),
    ],
)
def test_health_without_deficient_files(found, is_healthy):
    assert (describe(Status(found, ()))["state"] == "ok") == is_healthy


def test_only_a_disk_check_and_a_walk_end_without_help():
    assert [gap.is_in_progress for gap in survey(cluster(unchecked="a"), is_walking=True).gaps()] == [True, True]
    assert [gap.is_in_progress for gap in survey(cluster(), absent=["a"]).gaps()] == [False]


@pytest.mark.parametrize(
    ("found", "obstacle"),
    [
        (survey(cluster()), None),
        (survey(cluster("ab")), None),
        (survey(cluster("a")), "only node"),
        (survey(cluster(down="b")), "writes would fail"),
        (survey(cluster(full="b")), "writes would fail"),
        (survey(cluster(down="b"), survive=0), None),
        (survey(cluster(down="b"), group("bc"), survive=0), "writes would fail"),
        (survey(cluster(), is_walking=True), "being examined"),
        (survey(cluster(), quorum=Quorum({"a": True, "b": True, "c": True})), None),
        (survey(cluster(), quorum=Quorum({"a": True, "b": True, "c": False})), "no majority"),
    ],
)
def test_obstacles_to_a_stop(found, obstacle):
    obstacles = cluster_obstacles(found, "a")
    assert [obstacle in each for each in obstacles] == ([True] if obstacle else [])


def test_groups_that_need_a_node():
    needing = [group("a", survive=0), group("ab"), group("a", "c"), group("aabbcc", form="4+2")]
    others = [group("ac"), group("b"), group("a3"), group("a", "bc", form="2+1")]
    assert groups_needing(survey(cluster(unchecked="b"), *needing, *others), "a") == needing


@pytest.mark.parametrize(
    ("policy", "names", "warning"),
    [
        (StoragePolicy(survive=1, shards="4+2"), "abc", None),
        (StoragePolicy(survive=1), "a", "needs 2 zones"),
        (StoragePolicy(survive=1, shards="4+2"), "ab", "whole copies"),
        (StoragePolicy(survive=2, min_survive=2), "abc", "acknowledged at tolerance 1"),
    ],
)
def test_a_cluster_too_small_for_a_policy(policy, names, warning):
    assert [warning in each for each in shortcomings(policy, cluster(names))] == ([True] if warning else [])
