"""Construction of the service that notices a rewind of PostgreSQL or Redis (part of the composition root)."""

from collections.abc import Callable

from twisted.application.service import Service
from twisted.internet.defer import succeed

from callfs.daemon.process_model import ProcessModel
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.jobs.maintenance.janitor import Janitor
from callfs.jobs.redundancy.scrubber import Scrubber
from callfs.jobs.rewinds.watch import Keeper, RewindWatch, WorkerReceiptWatch
from callfs.jobs.rewinds.witness import WitnessFile
from callfs.metadata.server_store import ServerStore
from callfs.storage.context import StorageContext
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND


def build_rewind_watch(
    context: StorageContext,
    store: ServerStore,
    disk: LocalDisk | None,
    bucket: SharedBucket | None,
    is_sole: Callable[[], bool],
    scrubber: Scrubber,
    janitor: Janitor,
    processes: ProcessModel,
    on_alarm: Callable[[], None],
) -> Service:
    """
    Build this process's service.

    :param store: the metadata store, without instrumentation.
    :param is_sole: returns whether no second database uses the bucket.
    """

    def check_content() -> None:
        janitor.on_backend_available()  # the store may reference quarantined blobs again
        scrubber.inventory_soon()

    keepers = {}
    if disk is not None:
        file = WitnessFile(disk.root.path, context.jobs, disk.root.fingerprints)
        keepers[LOCAL_BACKEND] = Keeper(file, context.has_disk, check_content, may_write=lambda: True)
    if bucket is not None:
        keepers[S3_BACKEND] = Keeper(bucket.bucket, lambda: succeed(bucket.gate.is_open), check_content, is_sole)
    watch = RewindWatch(context, store.receipts, lambda: store.connections_opened, keepers, on_alarm)
    on_uncounted_change = processes.notifier("uncounted_change", watch.note_uncounted_change)
    on_loss = processes.notifier("lost_command", watch.note_lost_command)
    hand_over = processes.procedure("receipts", watch.take_over_receipts)
    if processes.is_worker:
        return WorkerReceiptWatch(context, store.receipts, on_loss, on_uncounted_change, hand_over)
    return watch
