"""
Finds the unfinished uploads that no longer serve a purpose, because a path can hold only one file.

Such an upload still occupies a disk, so it keeps counting against the quotas. It is deleted only if that lets a
refused upload of the same sender begin; see :func:`callfs.fs.leftovers.in_the_way`.
"""

from collections.abc import Mapping

from callfs.errors import PreconditionFailed
from callfs.fs.context import FileContext
from callfs.fs.uploads.plan import UploadPlan
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.model import Principal
from callfs.runtime.in_flight import map_in_order


async def superseded_ids(
    context: FileContext, principal: Principal, new: UploadPlan, others: Mapping[str, UploadPlan]
) -> set[str]:
    """
    Return the principal's uploads whose preconditions have failed, or that have a later, valid one of their path.

    :param new: the admitted plan of the upload that is about to begin.
    :param others: the plans of the unfinished uploads that no request is using, by ID and oldest first.
    """
    own = {
        upload_id: plan
        for upload_id, plan in others.items()
        if not plan.is_part and plan.may_delete_for(principal, new)
    }

    async def can_be_stored(upload_id: str) -> bool:
        plan = own[upload_id]
        try:
            check_preconditions(await context.metadata.get(plan.path), plan.preconditions)
        except PreconditionFailed:
            return False
        return True

    candidates = [upload_id for upload_id, plan in own.items() if plan.path != new.path]
    verdicts = await map_in_order(candidates, can_be_stored)
    latest = {own[each].path: each for each, is_storable in zip(candidates, verdicts, strict=True) if is_storable}
    return own.keys() - latest.values()
