"""The memory that a process may use, and its division among transfers."""

import runpy
import socket
import subprocess
import sys
from contextlib import ExitStack
from functools import partial

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from callfs.errors import ServerBusy
from callfs.runtime import transfer_memory
from callfs.runtime.fair_queue import MAX_WAITING, MAX_WAITING_PER_VISITOR, Queues
from callfs.runtime.heap import TRIM_AFTER_BYTES, TRIM_DELAY_SECONDS, HeapTrimmer
from callfs.runtime.memory import usable_memory
from callfs.runtime.requesters import Client
from callfs.runtime.transfer_memory import (
    MAX_BUFFER_BYTES,
    MIN_BUFFER_BYTES,
    TRANSFER_BYTES,
)
from tests.support.memory import transfer_memory as new_memory
from tests.support.requesters import Visit

MIB = 1 << 20


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/a/b", {"a/b/memory.max": "max"}, None),
        ("0::/a/b", {"a/b/memory.max": 300 * MIB}, 300 * MIB),
        ("0::/a/b", {"a/b/memory.max": 300 * MIB, "a/memory.high": 200 * MIB}, 200 * MIB),
        ("4:memory:/a/b", {"a/b/memory.limit_in_bytes": 9223372036854771712}, None),
        ("4:memory:/a/b", {"a/memory.limit_in_bytes": 300 * MIB}, 300 * MIB),
    ],
)
def test_limits_of_cgroups(tmp_path, groups, files, limit):
    machine = usable_memory(tmp_path)
    (tmp_path / "groups/a/b").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "groups" / name).write_text(f"{text}\n")
    (tmp_path / "cgroup").write_text(f"{groups}\n")
    kind = "cgroup2 cgroup rw" if groups.startswith("0") else "cgroup cgroup rw,memory"
    (tmp_path / "mountinfo").write_text(f"33 32 0:30 / {tmp_path / 'groups'} rw - {kind}\n")
    assert usable_memory(tmp_path) == (limit or machine)


def test_a_new_process_reuses_the_pages_of_its_buffers():
    program = """if True:
        from resource import RUSAGE_SELF, getrusage
        from callfs.runtime.heap import reuse_transfer_buffers

        reuse_transfer_buffers()
        before = getrusage(RUSAGE_SELF).ru_minflt
        for _ in range(20):
            [b"x" * (1 << 20) for _ in range(10)]
        print(getrusage(RUSAGE_SELF).ru_minflt - before)
    """
    faults = int(subprocess.run([sys.executable, "-c", program], check=True, capture_output=True).stdout)
    assert faults < 2 * 10 * MIB // 4096


def test_heap_is_trimmed_once_after_a_burst():
    class Jobs(list):
        def run(self, function, *arguments):
            self.append(function(*arguments))

    clock, jobs = Clock(), Jobs()
    memory = new_memory(on_freed=HeapTrimmer(clock, jobs).note_freed)
    with memory.stream():
        pass
    assert not clock.getDelayedCalls()
    streams = [memory.stream() for _ in range(8 * TRIM_AFTER_BYTES // MIB)]
    for stream in streams:
        stream.__enter__()
    for stream in streams:
        stream.__exit__(None, None, None)
    clock.advance(TRIM_DELAY_SECONDS)
    assert (len(jobs), clock.getDelayedCalls()) == (1, [])


def test_heap_is_trimmed_after_the_last_transfer_of_a_burst():
    freed = []
    memory = new_memory(on_freed=freed.append)
    with ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(memory.stream())
    with memory.stream():
        pass
    assert freed[-2] >= TRIM_AFTER_BYTES > freed[-1]


def test_unsent_data_is_limited_by_a_python_without_the_constant(monkeypatch):
    option = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    memory = runpy.run_path(transfer_memory.__file__)["TransferMemory"](Queues(Clock()), MIB)
    with socket.socket() as connection:
        memory.limit_unsent(connection)
        assert connection.getsockopt(socket.IPPROTO_TCP, option) == memory.buffer_bytes // 2


def reserve(memory, client, *arguments, **options):
    client = client if isinstance(client, Client) else Client("user", str(client))
    return Deferred.fromCoroutine(memory.reserve(client, "upload", *arguments, **options))


class TestTransferMemory(SynchronousTestCase):
    def setUp(self):
        self.memory = new_memory(40 * TRANSFER_BYTES)

    def end(self, reserving):
        with self.successResultOf(reserving):
            pass

    def test_transfers_beyond_the_limit_wait_in_order(self):
        transfers = [reserve(self.memory, "alice") for _ in range(33)]
        assert self.memory.queue.waiting == 3
        transfers[30].cancel()
        self.failureResultOf(transfers[30], CancelledError)
        self.end(transfers[0])
        assert [each.called for each in transfers[31:]] == [True, False]

    def test_one_client_cannot_starve_another(self):
        transfers = [reserve(self.memory, "alice") for _ in range(100)]
        others = [reserve(self.memory, number) for number in range(11)]
        assert [each.called for each in others] == [True] * 10 + [False]
        self.end(transfers[0])
        assert others[10].called
        assert self.memory.used_bytes == self.memory.limit_bytes

    def test_visitors_cannot_starve_a_user(self):
        visitors = [reserve(self.memory, Client("visitor", "", str(number))) for number in range(40)]
        assert sum(each.called for each in visitors) == 35
        self.successResultOf(reserve(self.memory, "alice"))

    def test_customers_cannot_starve_their_back_end(self):
        customers = [reserve(self.memory, Client("delegate", "app", str(number))) for number in range(40)]
        assert sum(each.called for each in customers) == 35
        self.successResultOf(reserve(self.memory, "app"))

    def test_a_new_customer_is_next_although_it_needs_more(self):
        first = [reserve(self.memory, Client("delegate", "app", str(number % 15))) for number in range(45)]
        new = reserve(self.memory, Client("delegate", "app", "new"), 2 * TRANSFER_BYTES)
        self.end(first[0])
        self.end(first[1])
        self.successResultOf(new)
        self.assertNoResult(first[35])

    def test_waiters_are_limited_for_each_client(self):
        reserve(self.memory, "bob", self.memory.limit_bytes)
        assert MAX_WAITING >= 400
        for client, limit in (
            ("alice", MAX_WAITING),
            (Client("visitor", "", "192.0.2.1"), MAX_WAITING_PER_VISITOR),
        ):
            waiters = [reserve(self.memory, client) for _ in range(limit)]
            self.assertNoResult(waiters[-1])
            self.failureResultOf(Visit(Clock(), partial(reserve, self.memory, client)).done, ServerBusy)
            self.assertNoResult(reserve(self.memory, client))  # background work has nobody to refuse
            self.successResultOf(reserve(self.memory, client, may_wait=False))

    def test_some_transfers_never_wait(self):
        self.successResultOf(reserve(self.memory, "alone", 100 * TRANSFER_BYTES))
        self.successResultOf(reserve(self.memory, "another node", may_wait=False))
        self.assertNoResult(reserve(self.memory, "alice"))

    def test_many_waiters_that_end_at_once(self):
        first = reserve(self.memory, "alice", self.memory.limit_bytes)
        for number in range(2000):
            reserve(self.memory, number % 4).addCallback(lambda reservation: reservation.__exit__())
        self.end(first)
        assert (self.memory.queue.waiting, self.memory.used_bytes) == (0, 0)

    def test_only_half_is_spare(self):
        assert self.memory.take_spare(self.memory.limit_bytes) == self.memory.limit_bytes // 2
        assert self.memory.take_spare(1) == 0
        transfers = [reserve(self.memory, "alice") for _ in range(11)]
        self.assertNoResult(transfers[-1])
        self.memory.return_spare(TRANSFER_BYTES)
        self.successResultOf(transfers[-1])

    def test_stalled_windows_leave_room_for_transfers(self):
        memory = new_memory(400 * TRANSFER_BYTES)
        memory.take_spare(memory.limit_bytes)
        assert sum(reserve(memory, "alice").called for _ in range(400)) == 200

    def test_idle_mounts_leave_windows_for_uploads(self):
        memory = new_memory(400 * TRANSFER_BYTES)
        assert memory.take_spare(memory.limit_bytes, may_idle=True) == 50 * TRANSFER_BYTES
        assert memory.take_spare(memory.limit_bytes) == 50 * TRANSFER_BYTES

    def test_buffers_shrink(self):
        streams = [self.memory.stream() for _ in range(100)]
        assert self.memory.buffer_bytes == self.memory.queue_bytes == MAX_BUFFER_BYTES
        for stream in streams:
            stream.__enter__()
        assert self.memory.buffer_bytes == self.memory.queue_bytes == MIN_BUFFER_BYTES
