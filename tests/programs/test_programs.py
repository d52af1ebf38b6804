"""Real programs on real mounts."""

from contextlib import closing

import pytest

from callfs.client import Client
from tests.acceptance.conftest import shown_on_failure
from tests.programs.catalog import MOUNTS, NEW, OLD, PAIRS, PROGRAMS, Effect
from tests.programs.workstation import Workstation, server_settings
from tests.support.daemon import Daemon

pytestmark = pytest.mark.tools

FIRST = b"An outline\n"
SYSTEM_TIER = {("vim-rename", mount) for mount in MOUNTS} | {("scp", "sftp")}


def _cases():
    for name, transport in PAIRS:
        marks = [pytest.mark.root] if transport in MOUNTS else []
        if (name, transport) not in SYSTEM_TIER:
            marks.append(pytest.mark.full)
        yield pytest.param(name, transport, marks=marks)


def _unchanged_uploads(daemon, path):
    """Count the uploads of the old content. davfs2 makes one if its timer expires in the middle of a save."""
    fields = {"method": "PUT", "route": "/dav/{path}", "path": path, "bytes_in": len(OLD), "status": 204}
    return sum(fields.items() <= event.items() for event in daemon.events())


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("programs"), server_settings())) as daemon:
        yield daemon.start()


@pytest.fixture
def admin(daemon, request):
    shown_on_failure(request, daemon)
    with Client(daemon.origin, daemon.keys["carol"]) as client:
        yield client


@pytest.mark.parametrize(("owner", "is_private"), [("alice", True), ("bob", False)], ids=["private", "colleague"])
@pytest.mark.parametrize(("name", "transport"), list(_cases()))
def test_a_document_keeps_its_readers_owner_link_and_versions(daemon, admin, name, transport, owner, is_private):
    program = PROGRAMS[name]
    with closing(Workstation(daemon, is_private, owner, is_hurried=True)) as workstation:
        directory, path = workstation.directory, workstation.document
        with Client(daemon.origin, daemon.keys[owner]) as client:
            client.write(path, FIRST)
            client.write(path, OLD)
            token = client.share(path, max_uses=0).token
        earlier = [item.entry.size for item in admin.history(path)]
        workstation.run(program, transport)

    with closing(daemon.client("bob")) as bob, closing(daemon.client(None)) as guest:
        assert bob.directory(directory).status == (403 if is_private else 200)
        assert [not admin.stat(each).mode & 0o004 for each in (directory, path)] == [is_private] * 2
        admin.change(directory, mode=0o755)
        assert bob.get(path).status == (403 if is_private else 200)
        linked = guest.request("GET", f"/download/{token}")
        has_backup = len(bob.names(directory)) > 1
    if program.effect is Effect.RECREATE:
        assert linked.status == 404
    elif program.effect is Effect.ROTATE:
        assert linked.body == OLD
        path += ".1"
    else:
        assert linked.body == NEW
    assert admin.stat(path).owner == owner

    # Unlike trash items at the same name, versions follow a rename.
    admin.move(path, f"{directory}/renamed.txt")
    versions = [item.entry.size for item in admin.history(f"{directory}/renamed.txt") if item.entry.size]
    assert versions == [len(OLD)] * (_unchanged_uploads(daemon, workstation.document) + (not has_backup)) + earlier
