"""The cost and the concurrency of password hashing."""

from unittest.mock import patch

from argon2 import PasswordHasher
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from callfs.auth.passwords import Passwords
from callfs.errors import ServerBusy
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.fair_queue import Queues
from callfs.runtime.requesters import ClientLeft
from callfs.runtime.threads import SynchronousRunner
from tests.support.requesters import Visit


class HeldJobs:
    def __init__(self):
        self.running = []

    def run(self, *_):
        self.running.append(Deferred())
        return self.running[-1]


class TestPasswords(SynchronousTestCase):
    def setUp(self):
        self.clock, self.jobs = Clock(), HeldJobs()
        self.passwords = Passwords(Queues(self.clock), self.jobs, BackgroundTasks(), 2)

    def tearDown(self):
        for job in self.jobs.running:  # each one starts the next
            if not job.called:
                job.callback(False)

    def check(self, user="alice"):
        return Visit(self.clock, lambda: self.passwords.matches("x", None), user)

    def test_two_at_a_time_even_if_clients_disconnect(self):
        checks = [self.check() for _ in range(3)]
        checks[0].reset()
        self.failureResultOf(checks[0].done, CancelledError)
        assert len(self.jobs.running) == 2
        self.jobs.running[0].callback(False)
        assert len(self.jobs.running) == 3

    def test_another_client_is_next_after_a_burst(self):
        for _ in range(100):
            self.check()
        other = self.check("bob")
        self.jobs.running[0].callback(False)
        self.jobs.running[2].callback(True)
        assert self.successResultOf(other.done)

    def test_a_wait_ends_with_its_client_or_with_a_refusal(self):
        *_, leaving, staying = [self.check() for _ in range(4)]
        leaving.close()
        self.clock.pump([0.5] * 3)
        self.failureResultOf(leaving.done, ClientLeft)
        self.clock.pump([0.5] * 38)
        self.failureResultOf(staying.done, ServerBusy)
        self.jobs.running[0].callback(False)
        assert len(self.jobs.running) == 2

    def test_argon2id_also_for_unknown_users(self):
        passwords = Passwords(Queues(self.clock), SynchronousRunner(), BackgroundTasks(), 1)
        assert self.successResultOf(passwords.hash("long enough")).startswith("$argon2id$v=19$m=65536,t=3,")
        with patch.object(PasswordHasher, "hash") as hashed:
            assert not self.successResultOf(passwords.matches("guess", None))
        hashed.assert_called_once()
