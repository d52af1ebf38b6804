"""
Builds the metadata store through which a node's requests and jobs work.

Two kinds of callers use a store without guards. The main process applies its workers' commands directly, because
they have passed the workers' own guards. Offline commands run none of the jobs that the guards consult.
"""

from callfs.jobs.purge.held_retention import RetentionGuard
from callfs.jobs.purge.space_requests import SpaceRequests
from callfs.jobs.rewinds.watch import RewindGuard
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.interface_proxies import with_methods


def guarded_store(
    store: IMetadataStore, *, retention: RetentionGuard, space: SpaceRequests, rewinds: RewindGuard
) -> IMetadataStore:
    """
    Return a view of a store with all safety guards. No guard has a default, so that none can be forgotten.

    :param retention: refuses commands that could end firm retention early while the time is in doubt.
    :param space: frees space for the commands that a full store has refused, and repeats them.
    :param rewinds: withholds garbage until the database server has been checked for lost commits, and the bucket's
        during a rewind or while a second database may use it.
    """
    # The retention guard is the inner one, because the time can come into doubt while a command waits for space.
    apply = retention.checking(store)
    return with_methods(store, IMetadataStore, apply=space.retrying(apply), garbage=rewinds.guarding(store.garbage))
