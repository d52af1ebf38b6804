"""Memory accounts for components that a test builds by itself."""

import sys

from twisted.internet.task import Clock

from callfs.runtime.fair_queue import Queues
from callfs.runtime.transfer_memory import TransferMemory


def transfer_memory(limit_bytes=sys.maxsize, clock=None, **options):
    return TransferMemory(Queues(clock or Clock()), limit_bytes, **options)
