"""A ``callfs sync --watch`` that follows the team's share through the day, whatever the front end of a change."""

import os
from unittest import mock

from callfs.cli.syncing.state import store_of
from callfs.client import Client
from tests.model.workday.office import ADMIN
from tests.support.following import Following, remote_snapshot


def start(office):
    environment = {"CALLFS_CLIENT_URL": office.daemon.origin, "CALLFS_CLIENT_KEY": office.daemon.keys[ADMIN]}
    with mock.patch.dict(os.environ, environment):
        office.following = Following(f":{office.share.path}", f":/{office.group}-copy", allow_empty=True)
    office.following.catch_up()


def check(office):
    """Check that the copy is complete, and that no user can read it."""
    task = office.following.task
    if task.source.path != office.share.path:  # the sync does not follow the share to another name
        store_of(task).forget()
        office.following.close()
        start(office)
    office.following.catch_up()
    with Client(office.daemon.origin, office.daemon.keys[ADMIN]) as admin:
        copy, original = (remote_snapshot(admin, path) for path in (task.target.path, office.share.path))
    assert copy == original, f"rule 5: the copy differs from the share: {office.following.notes}"
    for user in office.users:
        status = office.get(user, f"/v1/directories{task.target.path}").status
        assert status in (403, 404), f"rule 2: {user} can list the copy"


def end(office):
    """End the sync. The days share an administrator, who can have only a limited number."""
    store_of(office.following.task).forget()
