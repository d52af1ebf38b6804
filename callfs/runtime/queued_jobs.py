"""Blocking jobs that cost so much that only a few may run at once."""

from collections.abc import Callable
from typing import Any

from callfs.model import Principal
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.fair_queue import FairQueue, Turn
from callfs.runtime.requesters import current_client
from callfs.runtime.threads import JobRunner


class QueuedJobs:
    """A runner of jobs in threads, for which the clients take turns. The queue's capacity is a number of jobs."""

    def __init__(self, queue: FairQueue, jobs: JobRunner, background: BackgroundTasks) -> None:
        self._queue = queue
        self._jobs = jobs
        self._background = background

    async def run[T](self, job: Callable[..., T], *arguments: Any) -> T:
        """
        Wait for a turn on behalf of the current request, and run a job.

        :raises callfs.errors.ServerBusy: the job has not run.
        """
        turn = await self._queue.acquire(current_client(Principal("")))
        # A thread cannot be canceled, so a client that disconnects must not free its turn.
        return await self._background.run(self._run(turn, job, arguments))

    async def _run[T](self, turn: Turn, job: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        with turn:
            return await self._jobs.run(job, *arguments)
