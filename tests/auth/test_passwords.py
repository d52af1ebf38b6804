"""The cost and the concurrency of password hashing."""

from __future__ import annotations

from unittest.mock import patch

from argon2 import PasswordHasher
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from callfs.auth.passwords import MAX_WAITING, Passwords
from callfs.errors import ServiceUnavailable
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.threads import SynchronousRunner


class HeldJobs:
    def __init__(self):
        self.running = []

    def run(self, *_):
        self.running.append(Deferred())
        return self.running[-1]


class TestPasswords(SynchronousTestCase):
    def test_two_at_a_time_even_if_clients_disconnect(self):
        jobs = HeldJobs()
        passwords = Passwords(jobs, BackgroundTasks(), 2)
        checks = [Deferred.fromCoroutine(passwords.matches("x", None)) for _ in range(MAX_WAITING + 3)]
        self.failureResultOf(checks[-1], ServiceUnavailable)
        checks[0].cancel()
        self.failureResultOf(checks[0], CancelledError)
        assert len(jobs.running) == 2
        jobs.running[0].callback(False)
        assert len(jobs.running) == 3

    def test_argon2id_also_for_unknown_users(self):
        passwords = Passwords(SynchronousRunner(), BackgroundTasks())
        assert self.successResultOf(passwords.hash("long enough")).startswith("$argon2id$v=19$m=65536,t=3,")
        with patch.object(PasswordHasher, "hash") as hashed:
            assert not self.successResultOf(passwords.matches("guess", None))
        hashed.assert_called_once()
