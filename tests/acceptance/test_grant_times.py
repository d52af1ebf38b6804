"""A grant reaches neither the history nor the links from before it, and managers control all links."""

import secrets
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from callfs.client import Client, FileNotFound, LinkNotFound
from tests.acceptance.conftest import WORKERS, DaemonShare
from tests.acceptance.test_permission_levels import call
from tests.support.daemon import callfs
from tests.support.s3_api import refused, s3_client, s3_settings
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    share = DaemonShare(lambda: tmp_path_factory.mktemp("node"), s3_settings(), workers=WORKERS)
    yield share.daemon()
    share.close()


@pytest.fixture
def office(node):
    """Two new users, of whom the owner has a directory with a history in their home."""
    raw, suffix = node.client("carol"), secrets.token_hex(4)
    names = SimpleNamespace(owner=f"owner-{suffix}", guest=f"guest-{suffix}", group=f"group-{suffix}")
    for name in (names.owner, names.guest):
        node.keys[name] = call(raw, "POST", "/v1/users", user=name)["key"]
    folder = f"/home/{names.owner}/folder"
    call(raw, "PATCH", f"/v1/policy/home/{names.owner}", history={"keep": 3600, "overwrites": True})
    call(raw, "POST", "/v1/groups", group=names.group)

    def grant(level, subject=f"user:{names.guest}", path=folder):
        call(raw, "PATCH", f"/v1/grants{path}", grants={subject: level})

    def status(link):
        return visitor.request("HEAD", f"/download/{link.token}").status

    visitor = node.client(None)
    with (
        Client(node.origin, node.keys[names.owner]) as owner,
        Client(node.origin, node.keys[names.guest]) as guest,
        Client(node.origin, node.keys["carol"]) as admin,
    ):
        owner.write(f"{folder}/file", b"first")
        yield SimpleNamespace(
            names=names, folder=folder, owner=owner, guest=guest, admin=admin, raw=raw, grant=grant, status=status
        )
    raw.close()
    visitor.close()


def delete(client, path):
    client.write(path, b"secret")
    client.remove(path)


def history(client, path):
    return sorted(item.entry.name for item in client.history(path, recursive=True))


def test_a_grant_reaches_only_later_history(node, office):
    owner, guest, folder = office.owner, office.guest, office.folder
    start = datetime.now(UTC).strftime("%FT%T.%fZ")
    for name in ("a", "z"):  # around the later one, because a listing skips the items that resemble a hidden one
        delete(owner, f"{folder}/{name}-salaries")
    owner.write(f"{folder}/file", b"second")
    office.grant("read")
    delete(owner, f"{folder}/later")
    office.grant("write")

    assert history(guest, folder) == ["later"]
    raw = node.client(office.names.guest)
    for item in owner.history(folder, recursive=True):
        answer = raw.request("GET", f"/v1/history{item.entry.path}?version={item.version}")
        assert answer.status == (200 if item.entry.name == "later" else 404)
    with pytest.raises(FileNotFound):
        guest.restore(f"{folder}/a-salaries")
    assert b"salaries" not in raw.request("POST", f"/v1/rollback{folder}?to={start}", b"").body
    assert guest.read(f"{folder}/file") == b"second"

    owner.write(f"{folder}/file", b"third")
    activity = raw.request("GET", f"/v1/rollback{folder}?to={start}").json()
    assert [each["changes"] for each in activity["devices"]] == [3]
    raw.close()
    assert history(guest, folder) == ["file", "later"]
    office.grant("manage")
    assert history(guest, folder) == history(owner, folder)


def test_a_new_grant_starts_anew(office):
    office.grant("write")
    delete(office.guest, f"{office.folder}/own")
    office.grant(None)
    office.grant("write")
    assert history(office.guest, office.folder) == []


def test_a_new_grant_reaches_no_stranded_file(office):
    owner, guest, closed = office.owner, office.guest, f"{office.folder}/closed"
    office.grant("write")
    owner.mkdir(closed)
    guest.write(f"{closed}/theirs", b"x")
    owner.change(closed, mode=0o700)
    owner.remove(closed, recursive=True)
    assert "theirs" in history(guest, office.folder)
    office.grant(None)
    office.grant("write")
    assert history(guest, office.folder) == []


def test_a_groups_grant_counts_from_joining(office):
    names, folder = office.names, office.folder
    office.grant("write", f"group:{names.group}")
    delete(office.owner, f"{folder}/before")
    office.admin.add_to_group(names.group, [names.guest])
    delete(office.owner, f"{folder}/after")
    link = office.guest.share(folder, max_uses=0)
    assert (history(office.guest, folder), office.status(link)) == (["after"], 200)
    office.admin.remove_from_group(names.group, [names.guest])
    office.admin.add_to_group(names.group, [names.guest])
    assert (history(office.guest, folder), office.status(link)) == ([], 404)


def test_a_move_opens_no_history(office):
    owner, folder = office.owner, office.folder
    delete(owner, f"{folder}/before")
    office.grant("write")
    delete(owner, f"{folder}-other/outside")
    owner.move(f"{folder}-other", f"{folder}/other")
    delete(owner, f"{folder}/after")
    owner.move(folder, f"{folder}-moved")
    assert history(office.guest, f"{folder}-moved") == ["after"]


def test_s3_versions(node, office):
    bucket, admin = office.names.group, s3_client(node, "carol")
    key = call(office.raw, "POST", "/v1/keys", user=office.names.guest, s3=True)
    guest = s3_client(node, (key["access_key_id"], key["key"]))
    admin.create_bucket(Bucket=bucket)
    admin.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    call(office.raw, "PATCH", f"/v1/policy/{bucket}", history={"keep": 3600})
    old, current = (admin.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"] for _ in range(2))
    admin.put_object(Bucket=bucket, Key="gone", Body=b"x")
    marker = admin.delete_object(Bucket=bucket, Key="gone")["VersionId"]
    admin.put_object(Bucket=bucket, Key="null", Body=b"x")
    admin.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    admin.delete_object(Bucket=bucket, Key="null")
    office.grant("write", path=f"/{bucket}")
    admin.put_object(Bucket=bucket, Key="k", Body=b"x")

    page = guest.list_object_versions(Bucket=bucket)
    assert ([each["VersionId"] for each in page["Versions"]], page.get("DeleteMarkers")) == (
        ["null", current],
        None,
    )
    with refused(404, "NoSuchVersion"):
        guest.get_object(Bucket=bucket, Key="k", VersionId=old)
    with pytest.raises(ClientError) as missing:
        guest.head_object(Bucket=bucket, Key="gone")
    assert marker not in str(missing.value.response)
    guest.delete_object(Bucket=bucket, Key="gone", VersionId=marker)
    guest.delete_object(Bucket=bucket, Key="null")
    with refused(403, "AccessDenied"):
        guest.delete_object(Bucket=bucket, Key="null", VersionId="null")
    assert [each.name for each in office.guest.list(f"/{bucket}")] == ["k"]
    admin.delete_object(Bucket=bucket, Key="k", VersionId=old)
    assert (history(office.admin, f"/{bucket}"), history(office.guest, f"/{bucket}")) == (["k"], [])


@pytest.mark.parametrize("level", ["write", "manage"])
def test_a_new_grant_revives_no_link(office, level):
    office.grant("write")
    links = [office.guest.share(office.folder, max_uses=0), office.guest.share(office.folder, upload=True)]
    office.grant("read")
    office.grant("write")
    assert [*map(office.status, links)] == [200, 200]
    office.grant(None)
    office.grant(level)
    assert [*map(office.status, links)] == [404, 404]
    assert [each.is_suspended for each in office.guest.links()] == [True, True]
    assert office.status(office.guest.share(office.folder)) == 200


def test_making_private_stops_the_links_of_others(office):
    office.grant("write")
    theirs, own = (each.share(office.folder, max_uses=0) for each in (office.guest, office.owner))
    office.owner.change(office.folder, mode=0o700)
    assert (office.status(theirs), office.status(own)) == (404, 200)


def test_making_private_keeps_the_links_of_a_manager(office):
    office.grant("manage")
    link = office.guest.share(office.folder, max_uses=0)
    office.guest.change(office.folder, mode=0o700)
    assert office.status(link) == 200


def test_a_manager_sees_and_ends_all_links_into_a_directory(office):
    owner, guest, folder = office.owner, office.guest, office.folder
    office.grant("write")
    guest.write(f"{folder}/theirs/secret-name", b"x")
    guest.change(f"{folder}/theirs", mode=0o700)
    guest.write(f"{folder}/deleted", b"x")
    guest.write(elsewhere := f"/home/{office.names.guest}/file", b"x")
    targets = (folder, f"{folder}/theirs/secret-name", f"{folder}/deleted", elsewhere)
    made = [guest.share(path) for path in targets]
    guest.remove(f"{folder}/deleted")
    owner.share(f"{folder}/file")

    [own] = [each for each in owner.links() if each.is_own]
    assert own.id not in [each.id for each in guest.links()]
    with pytest.raises(LinkNotFound):
        guest.unshare(own.id)
    listed = [each for each in owner.links(path=folder) if not each.is_own]
    assert [(each.path, each.within, each.deleted_path) for each in listed] == [
        (folder, None, None),
        (None, folder, None),
        (None, None, f"{folder}/deleted"),
    ]
    assert owner.links(path=f"{folder}/theirs/secret-name") == []
    with pytest.raises(LinkNotFound):
        owner.unshare(guest.links(path=elsewhere)[0].id)
    for each in listed:
        with pytest.raises(LinkNotFound):
            owner.link_address(each.id)
        owner.unshare(each.id)
    assert [*map(office.status, made)] == [404, 404, 404, 200]


def test_a_key_below_manage_controls_no_links_of_others(node, office):
    office.grant("write")
    office.guest.share(office.folder)
    raw = node.client(office.names.owner)
    key = call(raw, "POST", "/v1/keys", path=office.folder, level="write")["key"]
    raw.close()
    with Client(node.origin, key) as limited:
        assert limited.links() == []
        with pytest.raises(LinkNotFound):
            limited.unshare(office.owner.links()[0].id)


def test_a_manager_finds_links_among_many_others(office):
    office.grant("write")
    office.guest.write(elsewhere := f"/home/{office.names.guest}/file", b"x")
    for _ in range(40):
        office.guest.share(elsewhere, seconds=60)
    office.grant("read", f"user:{office.names.owner}", f"/home/{office.names.guest}")
    office.guest.share(office.folder)
    office.owner.share(elsewhere)
    assert [(each.path, each.is_own) for each in office.owner.links()] == [
        (office.folder, False),
        (elsewhere, True),
    ]


def test_an_unrestricted_owner_finds_links_among_many_others(office):
    office.admin.set_user(office.names.owner, restricted=False)
    office.owner.mkdir(owned := f"/{office.names.owner}")
    office.grant("write", path=owned)
    office.guest.write(elsewhere := f"/home/{office.names.guest}/file", b"x")
    for _ in range(40):
        office.guest.share(elsewhere, seconds=60)
    office.guest.share(owned)
    assert [each.path for each in office.owner.links()] == [owned]


def test_a_manager_of_the_root_sees_a_link_to_it(office):
    office.grant("manage", path="/")
    office.admin.share("/")
    (link,) = (each for each in office.guest.links() if each.path == "/" and not each.is_own)
    office.guest.unshare(link.id)
    office.grant(None, path="/")


def test_the_links_of_an_expired_key_are_not_listed(node, office):
    with Client(node.origin, office.owner.create_key(level="manage", expiry_seconds=3).key) as brief:
        brief.share(office.folder)
    eventually(lambda: office.owner.links() == [])


def test_the_steps_for_a_leaked_key(node, office):
    def run(*arguments):
        environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
        done = callfs(*arguments, environment=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    name = office.names.guest
    office.grant("write")
    with Client(node.origin, call(office.raw, "POST", "/v1/keys", user=name)["key"]) as second_key:
        link, other = second_key.share(office.folder), office.owner.share(office.folder)
    run("user", "set", name, "--disable")
    run("user", "rotate", "--now", name)
    assert office.folder in run("access", "--user", name)
    assert run("share", "--list", "--all", "--user", name).endswith(f"{office.folder}  (suspended)\n")
    assert run("share", "--list") == ""
    run("share", "/", "--end", "--all", "--user", name)
    run("user", "set", name, "--enable")
    assert (office.status(link), office.status(other)) == (404, 200)
