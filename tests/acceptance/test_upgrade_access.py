"""The upgrade gives nobody access to anything, and takes none away."""

import pytest

from callfs import __version__
from tests.acceptance.test_released_formats import differences, formats
from tests.releases.installation import STORES, Installation
from tests.support.http import quoted


def access_of(archive, folder, environment):
    """Start a sample. Return the access report of every entry and user, and the history that each key reaches."""
    folder.mkdir()
    with Installation(folder, archive, "store") as installation:
        installation.prepare()
        for node in installation.nodes:
            node.fresh, node.environment = True, node.environment | environment
        installation.start()
        admin, found = installation.http("carol"), {}
        (ready,) = (event for event in installation.node.events() if event["event"] == "ready")
        assert (ready["version"] == __version__) == (not environment)
        users = [user.id for user in installation.admin.users() if user.id != "disabled"]
        for path in ("/", *(entry.path for entry in installation.admin.list(recursive=True))):
            for user in users:
                answer = admin.request("GET", f"/v1/grants{quoted(path)}?user={user}")
                assert answer.status == 200, answer.body
                found[f"{path} {user}"] = {key: each for key, each in answer.json().items() if key != "reasons"}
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
