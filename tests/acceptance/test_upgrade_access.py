"""The upgrade gives nobody access to anything, and takes none away."""

from contextlib import closing

import pytest

from callfs import __version__
from callfs.client import Client
from tests.acceptance.test_released_formats import differences, formats
from tests.releases.installation import STORES, Installation
from tests.support.archives import unpack
from tests.support.daemon import Daemon
from tests.support.http import quoted
from tests.support.stored import FILES, FORMAT_1, FORMAT_2


def reports(node, http, admin, environment):
    """Return the access report of every entry and enabled user."""
    (ready,) = (event for event in node.events() if event["event"] == "ready")
    assert (ready["version"] == __version__) == (not environment)
    users, found = [user.id for user in admin.users() if user.id != "disabled"], {}
    for path in ("/", *(entry.path for entry in admin.list(recursive=True))):
        for user in users:
            answer = http.request("GET", f"/v1/grants{quoted(path)}?user={user}")
            assert answer.status == 200, answer.body
            found[f"{path} {user}"] = {key: each for key, each in answer.json().items() if key != "reasons"}
    return found


def access_of(archive, folder, environment):
    """Start a sample. Return the access report of every entry and user, and the history that each key reaches."""
    folder.mkdir()
    with Installation(folder, archive, "store") as installation:
        installation.prepare()
        for node in installation.nodes:
            node.fresh, node.environment = True, node.environment | environment
        installation.start()
        found = reports(installation.node, installation.http("carol"), installation.admin, environment)
        for name, key in (installation.node.keys | installation.saved["keys"]).items():
            headers = {"Authorization": f"Bearer {key}"}
            answer = installation.http(None).request("GET", "/v1/history/?recursive=true&limit=1000", None, headers)
            items = answer.json()["items"] if answer.status == 200 else []
            found[f"history of {name}"] = [answer.status, sorted(item["version"] for item in items)]
        return found


@pytest.mark.timeout(300)
@formats(3, STORES, later=("plain", "encrypted"))
def test_every_entry_and_user_keeps_its_access(archive, released_code, tmp_path):
    before = access_of(archive, tmp_path / "before", {"PYTHONPATH": str(released_code)})
    after = access_of(archive, tmp_path / "after", {})
    assert after.keys() == before.keys()
    assert {"none", "read", "write", "manage"} <= {each["level"] for each in before.values() if "level" in each}
    changed = [*differences(before, after), *differences(after, before)]
    assert not changed, "\n".join(changed[:20])


@pytest.mark.parametrize("sample", [FORMAT_1, FORMAT_2], ids=["format-1", "format-2"])
def test_a_store_without_accounts_keeps_its_access(sample, released_code, tmp_path):
    def access(name, environment):
        (tmp_path / name).mkdir()
        for archive in (sample / "sqlite.tar.xz", *sample.glob("root.tar.xz")):
            unpack(archive, tmp_path / name)
        with (
            closing(Daemon(tmp_path / name, environment=environment, fresh=True)) as node,
            closing(node.start().client("carol")) as http,
            Client(node.origin, node.keys["carol"]) as admin,
        ):
            return reports(node, http, admin, environment)

    before, after = access("before", {"PYTHONPATH": str(released_code)}), access("after", {})
    assert {f"{path} bob" for path in FILES[sample]} <= before.keys() == after.keys()
    assert [*differences(before, after), *differences(after, before)] == []
