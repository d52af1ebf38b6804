"""The alarms about overload, with real queues and a fake clock. ``tests/acceptance/test_overload.py`` has nodes."""

from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.errors import ServerBusy
from callfs.jobs.health.overload import OverloadWatch
from callfs.runtime.fair_queue import MAX_WAITING_PER_VISITOR, FairQueue, Queues
from callfs.runtime.requesters import Client
from callfs.storage.alarms import Alarms
from tests.support.advice import follows_advice
from tests.support.logged import Log
from tests.support.requesters import Visit

VISITOR = Client("visitor", "", "192.0.2.1")


class OverloadTests(TestCase):
    def setUp(self):
        self.clock, self.alarms, self.log = Clock(), Alarms(), Log(self)
        self.queues = Queues(self.clock)
        self.refused_connections = self.messages = self.changes = 0
        self.requests = []
        watch = OverloadWatch(
            self.queues, lambda: self.refused_connections, self.alarms, self.in_main_process, self.count_change
        )
        watch.startService()
        self.addCleanup(watch.stopService)
        self.queue = FairQueue(self.queues, "widgets", "widget makers", 1)

    def in_main_process(self, _name, handler):
        def call(message):
            self.messages += 1
            return handler(message)

        return call

    def count_change(self):
        self.changes += 1

    def wait(self, seconds):
        self.clock.pump([1] * seconds)

    def send(self, count):
        for _ in range(count):
            visit = Visit(self.clock, lambda: self.queue.acquire(VISITOR))
            visit.requester.is_answered = True  # so that only the length of the queue refuses it
            request = visit.done
            self.requests.append(request.addErrback(lambda failure: failure.trap(ServerBusy) and None))

    def finish(self):
        for request in self.requests:
            request.addCallback(lambda turn: turn and turn.release())
        self.requests.clear()

    def test_a_calm_process_sends_nothing(self):
        self.send(1)
        self.wait(600)
        assert (self.messages, self.alarms.active, self.log.events) == (0, {}, [])

    def test_bursts_that_complete_are_no_overload(self):
        for _ in range(10):
            self.send(50)
            self.wait(50)
            self.finish()
        assert (self.changes, self.log.events) == (0, [])

    @follows_advice("callfs.jobs.health.overload", "send fewer requests at once")
    def test_a_lasting_queue_of_any_name(self):
        self.send(2)
        self.wait(60)
        (finding,) = self.alarms.findings()
        assert (finding.alarm, finding.subject.label) == ("overload_widgets", "capacity for widgets")
        assert finding.text == "requests have been queuing for 60 s"
        assert "send fewer requests at once" in finding.next_step
        for _ in range(30):
            assert self.alarms.active
            self.finish()
            self.send(1)
            self.wait(1)
        assert (self.alarms.active, self.changes, len(self.log.named("overload_ended"))) == ({}, 2, 1)

    def test_single_waves_of_refusals_are_only_logged(self):
        for _ in range(3):
            self.send(1 + MAX_WAITING_PER_VISITOR + 10)
            self.finish()
            self.wait(120)
        assert [event["refusals"] for event in self.log.named("overloaded")] == [10, 10, 10]
        assert (self.changes, self.log.named("overload_ended")) == (0, [])

    def test_a_client_that_is_refused_again_and_again(self):
        for _ in range(3):
            assert not self.alarms.active
            self.refused_connections += 1
            self.wait(25)
        assert self.alarms.active["overload_connections"].text == "the node has refused 3 connections"

    def test_the_log_gets_one_event_a_minute(self):
        for _ in range(600):
            self.refused_connections += 100
            self.wait(1)
        assert (len(self.log.named("overloaded")), self.changes) == (11, 1)

    def test_a_long_timeout_does_not_delay_the_alarm(self):
        self.queues.timeout_seconds = 3600
        self.send(2)
        self.wait(60)
        assert self.alarms.active
