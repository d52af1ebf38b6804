"""Runs the checks of a write's decision before the content has arrived. For quotas, see :mod:`callfs.fs.quotas`."""

from functools import partial
from typing import cast

from callfs.fs.prefetch import Prefetched
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.create import PlannedWrite, check_planned_write
from callfs.metadata.decisions.tree.lookup import PathLookup
from callfs.metadata.interfaces import IMetadataStore


async def check_early(metadata: IMetadataStore, write: PlannedWrite) -> PathLookup:
    """Raise the error with which a write's decision would refuse it now, or return its destination."""
    facts = Prefetched(metadata)
    facts.add_chain(write.path, await metadata.get_chain(write.path))
    return await facts.run(partial(check_planned_write, write, cast(Facts, facts)))
