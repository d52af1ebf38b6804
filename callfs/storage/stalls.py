"""Waits for a step of a write in several locations at once, and gives up on nodes that have frozen."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from callfs.errors import PeerUnavailable
from callfs.model import BlobPlacement, LocalPlacement
from callfs.runtime.deferreds import gather_all, is_settled
from callfs.storage.context import StorageContext

PATIENCE_SECONDS = 0.5
"""How long a step may take before the nodes that have not finished it are probed."""


async def gather_outcomes(
    context: StorageContext | None,
    work: Sequence[tuple[BlobPlacement, Deferred[Any]]],
    suffice: Callable[[Collection[int]], bool],
) -> list[Any]:
    """
    Wait for all steps, even if some fail, and return the result or failure of each.

    A node that is merely slow is waited for. One that also fails a probe is dropped: its steps are cancelled and
    fail with :class:`callfs.errors.PeerUnavailable`. If the caller is cancelled, the unfinished steps fail with
    ``CancelledError``; see :func:`raise_if_cancelled`.

    :param context: ``None`` to never drop a node.
    :param suffice: a function that returns whether the write can continue with only the steps at these indexes. If
        it cannot, the node is waited for.
    """
    outcomes: dict[int, Any] = {}
    dropped: dict[int, str] = {}
    everything = DeferredList([step.addBoth(_store, outcomes, index) for index, (_, step) in enumerate(work)])
    if context is None or is_settled(everything):
        await everything
    else:
        watchers: list[Deferred[None]] = []  # most steps end in time, so the watcher starts late
        timer = context.clock.callLater(
            PATIENCE_SECONDS,
            lambda: watchers.append(Deferred.fromCoroutine(_watch(context, work, outcomes, dropped, suffice))),
        )
        try:
            await everything
        finally:
            if timer.active():
                timer.cancel()
            for watcher in watchers:
                watcher.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    for index, node in dropped.items():
        if isinstance(outcomes[index], Failure):
            outcomes[index] = Failure(PeerUnavailable(f"node {node} has stopped responding"))
    return [outcomes[index] for index in range(len(work))]


def _store(outcome: Any, outcomes: dict[int, Any], index: int) -> None:
    outcomes[index] = outcome


async def _watch(
    context: StorageContext,
    work: Sequence[tuple[BlobPlacement, Deferred[Any]]],
    outcomes: Mapping[int, Any],
    dropped: dict[int, str],
    suffice: Callable[[Collection[int]], bool],
) -> None:
    holders = {
        index: place.instance_id
        for index, (place, _) in enumerate(work)
        if isinstance(place, LocalPlacement) and place.instance_id != context.settings.instance_id
    }

    def unfinished() -> dict[int, str]:
        return {index: node for index, node in holders.items() if index not in outcomes and index not in dropped}

    while unfinished():
        late = sorted(set(unfinished().values()))
        for node, responds in zip(
            late, await gather_all([context.peers.probe(node) for node in late]), strict=True
        ):
            stalled = {index: node for index, holder in unfinished().items() if holder == node}
            failed = {index for index, outcome in outcomes.items() if isinstance(outcome, Failure)}
            if not responds and suffice({*range(len(work))} - {*failed, *dropped, *stalled}):
                dropped |= stalled
                for index in stalled:
                    # Not at once, because the last cancellation ends the wait, which cancels this coroutine.
                    context.clock.callLater(0, work[index][1].cancel)
        await deferLater(context.clock, PATIENCE_SECONDS)


def raise_if_cancelled(outcomes: Sequence[Any]) -> None:
    """Propagate a cancellation. Call this after taking over the results, which may need to be released."""
    if any(isinstance(outcome, Failure) and outcome.check(CancelledError) for outcome in outcomes):
        raise CancelledError
