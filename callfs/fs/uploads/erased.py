"""Finds the uploads that an order of :mod:`callfs.metadata.erase_orders` deletes."""

from collections.abc import Callable
from functools import partial

from callfs.fs.context import FileContext
from callfs.fs.uploads.errors import upload_not_found
from callfs.fs.uploads.plan import UploadPlan
from callfs.metadata.erase_orders import ERASE_ORDERS, EraseOrder, node_prefix, tags_along


def covered_by(order: EraseOrder) -> Callable[[UploadPlan], bool]:
    """Return a function that tells whether an order deletes an upload."""
    return partial(_is_covered, order)


async def check_not_erased(context: FileContext, plan: UploadPlan) -> None:
    """
    Check an upload against the orders that this node has yet to carry out, such as after it was down.

    :raises callfs.errors.FileNotFound: one of them deletes the upload.
    """
    async for order in ERASE_ORDERS.read_all(context.metadata, node_prefix(context.settings.instance_id)):
        if _is_covered(order.value, plan):
            raise upload_not_found()


def _is_covered(order: EraseOrder, plan: UploadPlan) -> bool:
    if plan.erase_serial >= order.serial or order.user not in (None, plan.user):
        return False
    return order.tag in tags_along(plan.target)
