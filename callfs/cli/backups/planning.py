"""
Completes the options of a backup from its store and its directory.

A backup has the content of all nodes and of the bucket, unless an option excludes a part. A part is *undecided*
if the directory's backups have omitted it without such an option. It then stays out until an option includes it,
because the directory's disk may not be meant for it. An option that excludes it applies only to its own run.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from callfs.cli.backups.order import Order
from callfs.config.rules import has_peers
from callfs.config.schema import Config
from callfs.migrations.backups import undecided_parts
from callfs.model import Instance
from callfs.offline.backup.retention import DEFAULT_KEEP, DEFAULT_PERIODS
from callfs.offline.generation import CLUSTER, About, history
from callfs.offline.lines import heads, serial_of


def read_earlier(directory: Path, node: str, store_id: str) -> list[About]:
    """Return the manifests of a node's and its cluster's backups, oldest first. This call blocks."""
    found = [about for each in (node, CLUSTER) for about in history(directory, each, store_id).values()]
    return sorted(found, key=lambda each: (serial_of(each), each.at))


def complete(order: Order, config: Config, instances: Sequence[Instance], earlier: Sequence[About]) -> Order:
    """
    Return an order with the scope and the rules that its options leave open.

    :param instances: the registered nodes.
    :param earlier: the result of :func:`read_earlier`.
    """
    newest = earlier[-1] if earlier else None
    undecided = set() if newest is None else undecided_parts(newest, newest.instance_id == CLUSTER)
    others = [each for each in instances if each.id != config.instance_discovery.instance_id]
    has_other_disks = any(each.root_id for each in others)
    if order.all_nodes or not has_other_disks:
        undecided.discard("nodes")
    if order.include_s3:
        undecided.discard("s3")

    if order.all_nodes is not None:
        is_cluster = order.all_nodes
    elif has_other_disks:
        is_cluster = "nodes" not in undecided
    elif newest is not None:
        # Either kind has everything, and a change of kind would copy it all again.
        is_cluster = has_peers(config) and (newest.instance_id == CLUSTER or newest.is_stand_in)
    else:
        # The ID of a diskless node may differ in each run.
        is_cluster = bool(others) and config.backend.localfs_root_path is None

    has_bucket = config.backend.s3_bucket_name is not None
    order = replace(
        order,
        instance_id=CLUSTER if is_cluster else config.instance_discovery.instance_id,
        saves_s3=order.include_s3 or (order.include_s3 is None and has_bucket and "s3" not in undecided),
        undecided=frozenset(undecided),
        has_other_disks=has_other_disks,
    )
    if order.has_own_rules:
        return order
    # A backup by hand must not remove the backups that the nightly job keeps.
    keep, periods = DEFAULT_KEEP, DEFAULT_PERIODS
    for each in (*heads(earlier), *earlier[-1:]):
        keep, periods = max(keep, each.keep), periods.extended(each.periods)
    return replace(order, keep=keep, periods=periods)


def stand_in(order: Order, config: Config) -> Order:
    """Return the order for the backup of this node that replaces an impossible one of the cluster."""
    return replace(order, instance_id=config.instance_discovery.instance_id, is_stand_in=True)


def smaller_orders(order: Order, config: Config) -> Iterator[Order]:
    """Yield the backups to try if the disk is too full for an order, the most complete first."""
    if order.saves_s3 and config.backend.s3_bucket_name is not None:
        yield replace(order, saves_s3=False)
    if order.instance_id == CLUSTER and order.has_other_disks and config.backend.localfs_root_path is not None:
        yield (own := stand_in(order, config))
        yield from smaller_orders(own, config)
