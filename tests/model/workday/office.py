"""The users of one day, and the front ends through which they act. Every action is recorded in ``events``."""

import json
import signal
from datetime import UTC, datetime, timedelta
from itertools import count

from click.testing import CliRunner

from callfs.cli import main
from tests.model.workday.clock import SkippedTime
from tests.model.workday.oracle import WRITE, Oracle
from tests.support.caller import Caller, register_ssh_key
from tests.support.s3_api import RawS3
from tests.support.tokens import sign, signing_key
from tests.support.waiting import eventually

ADMIN = "carol"
KEEP_ALL = frozenset({"deleted", "overwritten"})
ESTABLISHED_SECONDS = 900
"""An age at which the server no longer takes a file for a temporary one."""


class Office:
    """
    A team of two with a share and their homes, a colleague who may join them, and a stranger.

    :param is_current: whether to follow today's guide. Otherwise the set-up is that of version 0.3.0.
    """

    def __init__(self, daemon, seed, random, folder, is_current):
        self.daemon, self.random, self.folder, self.is_current = daemon, random, folder, is_current
        self.events = []
        self.users = [f"{name}{seed}" for name in ("ann", "ben", "cat", "eve")]
        self.group = f"team{seed}"
        self.oracle = Oracle(self.users)
        self.clients = {ADMIN: daemon.client(ADMIN), None: daemon.client(None)}
        self.links = []
        self.upload_targets = []
        self.unlinked = set()  # the files whose links have ended because a program deleted and recreated them
        self.held_by_link = {}  # the grants at the creation of each link, by its token
        self.cursors = {}
        self.following = None
        self.listed = {}
        """The expected state of each area when it was last listed."""
        self._s3_keys = {ADMIN: ADMIN}
        self.signing_keys = {}
        self._numbers = count()
        self._skipped = SkippedTime(daemon.folder)

    def open(self):
        ann, ben, cat, eve = self.users
        self.unrestricted = [] if self.is_current else [eve, *self.random.sample([ben, cat], 1)]
        for user in self.users:
            flags = ["--unrestricted"] if user in self.unrestricted else []
            self.clients[user] = Caller(
                self.daemon, user, self.cli(ADMIN, "user", "add", user, *flags).stdout.strip()
            )
        client = self.clients[self.pick(self.users)]  # the others sign in to SFTP with their API keys
        client.ssh_key, _ = register_ssh_key(client)
        self.cli(ADMIN, "group", "add", self.group, ann, ben)
        self.oracle.team = {ann, ben}
        path, keeps = f"/{self.group}-share", KEEP_ALL
        if self.is_current:
            self.cli(ADMIN, "mkdir", path, "--share-with", f"group:{self.group}")
        else:
            self.cli(ADMIN, "mkdir", path)
            self.cli(ADMIN, "chmod", "o-r", path)
            self.cli(ADMIN, "grant", path, f"group:{self.group}", "write")
            if self.random.random() < 0.7:
                self.cli(ADMIN, "policy", "set", path, "--keep", "30d", "--overwrites")
            else:
                self.cli(ADMIN, "policy", "set", path, "--no-overwrites")
                keeps = {"deleted"}
        self.share = self.oracle.add_area(path, {"team": WRITE}, keeps)
        self.homes = {user: self.oracle.add_area(f"/home/{user}", {user: WRITE}, KEEP_ALL) for user in (ann, ben)}
        self.areas = [self.share, *self.homes.values()]

    def close(self):
        if self.following is not None:
            self.following.close()
        for client in self.clients.values():
            client.close()

    def manager_of(self, area):
        return next((user for user, home in self.homes.items() if home is area), ADMIN)

    def new_name(self, suffix=""):
        """Return a name that no entry has had. ``checks.NAME`` finds such names in a response."""
        return f"n{next(self._numbers)}x{suffix}"

    def now(self):
        return (datetime.now(UTC) + timedelta(seconds=self._skipped.seconds)).isoformat()

    def skip(self, seconds):
        """Let time pass on the server."""
        self.events.append(f"{seconds} seconds pass")
        self._skipped.add(seconds)

    def cli(self, user, *arguments, input=None, check=True):
        """Run a command in this process, and return click's result."""
        self.events.append(f"{user}: callfs {' '.join(map(str, arguments))}")
        environment = {
            "CALLFS_CLIENT_URL": self.daemon.origin,
            "CALLFS_CLIENT_KEY": self.clients[user].key,
            "XDG_CACHE_HOME": str(self.folder),
            "XDG_CONFIG_HOME": str(self.folder),
        }
        result = CliRunner().invoke(main, list(map(str, arguments)), input, environment, catch_exceptions=False)
        if result.exit_code or result.stderr:
            self.events.append(f"    exit {result.exit_code}: {result.stderr.strip()}")
        assert not (check and result.exit_code), "the command failed"
        return result

    def http(self, user, method, target, body=None, headers=None, check=True):
        """Send a request that changes something. A dictionary is sent as JSON."""
        shown = body if isinstance(body, dict) else f"({len(body)} bytes)" if body else ""
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        answer = self.clients[user].request(method, target, data, headers)
        return self._record(f"{user or 'guest'}: {method} {target} {shown} {headers or ''}", answer, check)

    def dav(self, user, method, path, body=None, to=None, check=True):
        headers = None if to is None else {"Destination": f"/dav{to}"}
        return self.http(user, method, f"/dav{path}", body, headers, check)

    def s3(self, user, method, target, body=None, headers=None, check=True):
        answer = self.s3_client(user)(method, target, body, headers)
        shown = f"({len(body)} bytes)" if body else ""
        return self._record(f"{user}: S3 {method} {target} {shown} {headers or ''}", answer, check)

    def sftp(self, user, action, *arguments, check=True, **options):
        """Call a method of the user's SFTP session by name, or a function that takes the session first."""
        client = self.clients[user]
        function = getattr(type(client.sftp), action) if isinstance(action, str) else action
        answer = client.try_sftp(lambda session: function(session, *arguments, **options))
        shown = " ".join(f"({len(each)} bytes)" if isinstance(each, bytes) else str(each) for each in arguments)
        return self._record(f"{user}: SFTP {function.__name__} {shown} {options or ''}", answer, check)

    def s3_client(self, user):
        if user not in self._s3_keys:
            key = self.clients[user].request("POST", "/v1/keys", b'{"s3": true, "level": "manage"}').json()
            self._s3_keys[user] = key["access_key_id"], key["key"]
        return RawS3(self.daemon, self._s3_keys[user])

    def token_prefix(self, user, path, *ops):
        """Return the prefix of a URL with a token that the user's application has signed."""
        if user not in self.signing_keys:
            self.signing_keys[user] = signing_key(self.clients[user])
        expiry = datetime.fromisoformat(self.now()) + timedelta(hours=1)
        return "/t/" + sign(self.signing_keys[user], path, ops, exp=expiry, max_size=2**30)

    def _record(self, request, answer, check):
        self.events.append(f"{request.strip()} -> {answer.status}")
        is_refusal = 400 <= answer.status < 500 or answer.status == 507
        assert answer.status < 300 or (is_refusal and not check), answer.body
        return answer

    def get(self, user, target):
        """Send a request that only looks."""
        answer = self.clients[user].request("GET", target)
        assert answer.status < 500, (user, target, answer.body)
        assert answer.status != 429, "a rate limit would hide what the request exposes"
        return answer

    def items(self, user, target):
        """Return the items of all pages of a listing, or none if it is refused."""
        items, cursor = [], ""
        while (answer := self.get(user, target + cursor)).status == 200:
            page = answer.json()
            items += page["items"]
            if not page.get("next_cursor"):
                break
            cursor = f"&cursor={page['next_cursor']}"
        return items

    def run_purge(self):
        """Let the job that purges history for quotas run once."""
        self.events.append("the early purge runs")
        marker = self.daemon.folder / "purged"
        marker.unlink(missing_ok=True)
        self.daemon.signal(signal.SIGUSR1)
        eventually(marker.exists, what="the end of the purge")

    # Choices

    def pick(self, candidates):
        """Return one of the candidates, or skip the step if there is none."""
        candidates = sorted(candidates) if isinstance(candidates, set | frozenset) else list(candidates)
        if not candidates:
            raise NotPossible
        return self.random.choice(candidates)

    def pick_entry(self, condition=lambda entry: True):
        """Return a live entry and a user who can change it."""
        oracle = self.oracle
        found = [entry for entry in oracle.tree.values() if condition(entry) and oracle.writers(entry)]
        entry = self.pick(found + [entry for entry in found if entry.area is self.share] * 2)
        return entry, self.pick(oracle.writers(entry))

    def pick_file(self):
        return self.pick_entry(lambda entry: entry.content is not None)

    def pick_directory(self):
        return self.pick_entry(lambda entry: entry.content is None)


class NotPossible(Exception):
    """The tree has nothing that the step could act on."""
