"""A restricted member's files and versions in a shared directory, for checking that a recovery is complete."""

import json
import os
from collections import defaultdict

SIZES = {"inline": 100, "blob": 70_000}


def _call(client, method, target, **fields):
    answer = client.request(method, target, json.dumps(fields).encode())
    assert answer.status < 300, answer.body
    return answer.json()


class Share:
    """
    Creates the directory ``/team`` and its member.

    :ivar key: the member's key.
    """

    def __init__(self, administrator):
        self.key = _call(administrator, "POST", "/v1/users", user="rita", is_restricted=True)["key"]
        administrator.stored("/private/plan")
        administrator.made("/team")
        _call(administrator, "PATCH", "/v1/policy/team", history={"keep": 7 * 86400, "overwrites": True})
        _call(administrator, "PATCH", "/v1/grants/team", grants={"user:rita": "manage"})
        self.files = {}
        self.history = defaultdict(set)
        self._rounds = 0

    def add_files(self, member):
        """Overwrite a small and a large file, add two that stay, and add two that go to the trash."""
        self._rounds += 1
        for name, size in SIZES.items():
            deleted = f"/team/deleted-{name}-{self._rounds}"
            for path in (f"/team/{name}", f"/team/{name}-{self._rounds}", deleted):
                self._write(member, path, os.urandom(size))
            assert member.delete(deleted).status < 300
            self.history[deleted].add(self.files.pop(deleted))

    def _write(self, member, path, content):
        answer = member.put(path, content)
        assert answer.status < 300, answer.body
        if path in self.files:
            self.history[path].add(self.files[path])
        self.files[path] = content

    def check(self, member):
        """Check that the member reads every file and version, and nothing outside the share."""
        assert {f"/team/{name}" for name in member.names("/team")} == self.files.keys()
        assert [path for path, content in self.files.items() if member.content(path) != content] == []
        for path, contents in self.history.items():
            items = member.request("GET", f"/v1/history{path}").json()["items"]
            found = {member.request("GET", f"/v1/history{path}?version={each['version']}").body for each in items}
            assert (len(found), len(found & contents)) == (len(contents), len(contents)), path
        assert member.get("/private/plan").status in (403, 404)
