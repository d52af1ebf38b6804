"""
Generates and runs the cases. Ann and Ben are restricted users with ``write`` on a share, and Ann acts.

``python -m tests.acceptance.readers.matrix SERVER_CODE POLICY [FRONT_END...]`` prints the table of results.
The server comes from the directory ``SERVER_CODE``, and the clients from the ``callfs`` that Python imports.
"""

from contextlib import ExitStack, closing, contextmanager
from itertools import count, product
from typing import NamedTuple

from callfs.client import ApiError, Client
from tests.acceptance.readers.front_ends import FRONT_ENDS, Refused
from tests.support.caller import Caller
from tests.support.daemon import Daemon
from tests.support.s3_api import s3_settings
from tests.support.sftp import sftp_settings

SOURCES = {
    "upload": ("open", "private"),
    "hide": ("open",),
    "move": ("open", "private", "home", "bens"),
    "copy": ("open", "private", "home", "vault"),
    "tree": ("open", "private", "home", "vault", "mixed"),
}
TARGETS = ("new", "644a", "600a", "644b", "600b")
UNCHANGED = "-"
CONTENT = b"new content" * 20


class Case(NamedTuple):
    """See ``released.txt`` for the values."""

    operation: str
    front_end: str
    source: str
    is_full: bool
    target: str


def targets_of(operation):
    return TARGETS[:1] if operation == "tree" else TARGETS


def parse(table):
    """Return the result of each case in a table."""
    results = {}
    for line in table.splitlines():
        if line and not line.startswith("#"):
            operation, front_end, source, *cells = line.split()
            for column, cell in zip(product((False, True), targets_of(operation)), cells, strict=True):
                results[Case(operation, front_end, source, *column)] = cell
    return results


@contextmanager
def running_team(folder, **options):
    """Start a daemon, and yield a :class:`Team` on it."""
    with ExitStack() as stack:
        daemon = stack.enter_context(closing(Daemon(folder, s3_settings(sftp_settings()), **options)))
        yield Team(daemon.start(), stack)


class Team:
    def __init__(self, daemon, stack):
        self.folder, self.numbers = daemon.folder, count()
        self.admin = stack.enter_context(Client(daemon.origin, daemon.keys["carol"]))
        keys = {user: self.admin.add_user(user, restricted=True).key for user in ("ann", "ben")} | {"carol": None}
        self.ann, self.ben, self.carol = (
            stack.enter_context(closing(Caller(daemon, *each))) for each in keys.items()
        )
        self.admin.create_share("/team", {"user:ann": "write", "user:ben": "write"})
        self.create("/team/vault/", "700a")

    def create(self, path, state, content=b""):
        user = self.ann if state.endswith("a") else self.ben
        answer = user.request("POST", f"/v1/files{path}", content, {"X-CallFS-Create-Mode": f"0{state[:3]}"})
        assert answer.status == 201, answer.body

    def table(self, name, operations=tuple(SOURCES), **attributes):
        """Run the cases of a front end, with some of its attributes replaced, and return their rows."""
        rows = []
        with ExitStack() as stack:
            front_end = FRONT_ENDS[name](self.ann, stack)
            vars(front_end).update(attributes)
            for operation in operations:
                for source in SOURCES[operation] if hasattr(front_end, operation) else ():
                    cells = self._row(getattr(front_end, operation), operation, source)
                    rows.append(" ".join(f"{each:7}" for each in (operation, name, source, *cells)).rstrip())
        return "\n".join(rows)

    def _row(self, action, operation, kind):
        sources = dict.fromkeys(targets_of(operation), self._source(operation, kind))
        if operation == "move":
            sources = {target: self._source(operation, kind) for target in sources}
        directory = self._destination(operation)
        self.admin.set_policy(directory, quota={"bytes": len(CONTENT) // 2})
        refused = self._attempt(action, sources, directory)
        if set(refused) == {UNCHANGED}:
            self.admin.set_policy(directory, quota={"bytes": None})
        else:
            directory = self._destination(operation)
        return self._attempt(action, sources, directory) + refused

    def _source(self, operation, kind):
        name = f"s{next(self.numbers)}"
        if operation in ("upload", "hide"):
            (local := self.folder / name).write_bytes(CONTENT)
            local.chmod(0o600 if kind == "private" else 0o644)
            return local
        path = {"home": "/home/ann/", "vault": "/team/vault/"}.get(kind, "/team/") + name
        if operation == "tree":
            self.create(f"{path}/", "700a" if kind == "private" else "755a")
            self.create(f"{path}/a-script", "755a", CONTENT)
            self.create(f"{path}/b-secret", "600b" if kind == "mixed" else "600a", CONTENT)
            self.create(f"{path}/c-text", "644a", CONTENT)
        else:
            self.create(path, {"private": "600a", "bens": "644b"}.get(kind, "644a"), CONTENT)
        return path

    def _destination(self, operation):
        directory = f"/team/d{next(self.numbers)}"
        self.create(f"{directory}/", "755a")
        for target in targets_of(operation)[1:]:
            self.create(f"{directory}/{target}", target, b"old")
        return directory

    def _entries(self, directory):
        """Return the entries of a directory by name, each with its descendants."""
        found = {}
        for entry in self.admin.list(directory, recursive=True):
            found.setdefault(entry.path.split("/")[3], []).append(entry)
        return found

    def _attempt(self, action, sources, directory):
        before, notices = self._entries(directory), {}
        for target, source in sources.items():
            try:
                notices[target] = action(source, f"{directory}/{target}") or ""
            except Refused, ApiError:
                notices[target] = None
        after = self._entries(directory)
        assert after.keys() <= sources.keys(), "a temporary entry was left"
        return [_cell(before.get(target), after.get(target), notices[target]) for target in sources]


def _cell(before, after, notice):
    if notice is None and before == after:
        return UNCHANGED
    top, *contents = after
    state = f"{top.mode:o}{top.owner[0]}" + "".join(f"/{each.mode:o}" for each in contents)
    if notice is None:
        return f"!{state}"
    assert all(each.is_directory or each.size == len(CONTENT) for each in after), "the success is not true"
    return state + "P" * ("is private" in notice) + "S" * ("has the readers" in notice)
