"""The main process's cleanup after a worker."""

import os
from unittest import mock

from twisted.internet.task import Clock
from twisted.test.iosim import FakeTransport, connect
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.main_process import MainProcessModel
from callfs.locks.local import LocalLocks
from callfs.locks.shared import SharedLocks
from callfs.runtime.fair_queue import Queues
from callfs.telemetry.metrics import Metrics


class LostWorkerTests(SynchronousTestCase):
    def test_its_path_locks_are_released(self):
        clock = Clock()
        model, locks = MainProcessModel(clock, 1), LocalLocks(clock)
        for descriptor in model.memory:
            self.addCleanup(os.close, descriptor)
        model.upload_slots(Queues(clock))
        model.metrics_renderer(Metrics())
        node = mock.Mock(membership=None, locks=mock.Mock(raw_service=locks))
        main, worker = model.channel_to_worker(node, {}, lambda: None), Channel({}, lambda: None)
        pump = connect(main, FakeTransport(main, isServer=True), worker, FakeTransport(worker, isServer=False))
        held = SharedLocks(worker.call).acquire(("/f",), 0)
        pump.flush()
        self.successResultOf(held)
        waiting = locks.acquire(("/f",), 10)
        self.assertNoResult(waiting)
        main.connectionLost()
        self.successResultOf(waiting)
