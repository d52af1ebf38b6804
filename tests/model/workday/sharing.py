"""The steps that change who has access. See :mod:`tests.model.workday.work` for what a step returns."""

import hashlib
from base64 import urlsafe_b64decode
from contextlib import closing
from operator import methodcaller

from tests.model.workday import checks, link_uploads
from tests.model.workday.office import ADMIN, NotPossible
from tests.model.workday.oracle import READ, WRITE
from tests.model.workday.publishing import follows_local_modes
from tests.support.caller import Caller


def toggle_private(office):
    oracle = office.oracle
    entry, _ = office.pick_entry(lambda entry: entry.parent is not None and entry.owner in oracle.writers(entry))
    if office.pick(["cli", "cli", "sftp"]) == "sftp":
        mode = 0o755 if entry.content is None else 0o644
        office.sftp(entry.owner, "chmod", entry.path, mode if entry.is_private else mode & 0o700, check=False)
        checks.check_tree(office, everywhere=True)
        # The session may have just created the entry, as ``scp -p`` does before it sets the mode.
        may_close = entry.is_private and follows_local_modes(office, entry.parent)
        return dict.fromkeys(oracle.below(entry)) if may_close else None
    office.cli(entry.owner, "chmod", "o+r" if entry.is_private else "o-r", entry.path)
    entry.is_private = not entry.is_private
    oracle.note("obstacle")
    checks.check_private_files(office, entry.owner, entry.area)
    return {each: oracle.readers(each) for each in oracle.below(entry)}


def grant_or_revoke(office):
    oracle = office.oracle
    manager, area = office.pick([(ADMIN, office.share), *office.homes.items()])
    user = office.pick(user for user in office.users if user != manager)
    if user in oracle.grants[area]:
        oracle.revoke(area, user)
        office.cli(manager, "revoke", area.path, user)
    else:
        level = office.pick(["read", "write"])
        office.cli(manager, "grant", area.path, user, level)
        oracle.grants[area][user] = READ if level == "read" else WRITE
    return look_around(office, user)


def join_or_leave_the_team(office):
    user, team = office.pick(office.users[1:3]), office.oracle.team
    office.cli(ADMIN, "group", "remove" if user in team else "add", office.group, user)
    if user in team:
        office.oracle.leave_team(user)
    else:
        team.add(user)
    return look_around(office, user)


def look_around(office, user):
    office.oracle.learn_names()
    checks.check_names(office, user)
    checks.check_history(office, [user])
    checks.check_links(office)
    return dict.fromkeys(office.oracle.entries)


def revoke_in_an_open_directory(office):
    """Revoke a grant that its user did not need for reading. The command must say that they can still read."""
    user, path = office.pick(office.unrestricted), f"/{office.group}-{office.new_name()}"
    office.http(ADMIN, "POST", f"/v1/files{path}/", b"")
    office.cli(ADMIN, "grant", path, user, "write")
    output = office.cli(ADMIN, "revoke", path, user, check=False).output
    can_read = office.get(user, f"/v1/files{path}/").status == 200
    assert not can_read or "still" in output, f"rule 5: {user} still reads {path}, and revoke does not say so"


def share_a_link(office):
    target, user = office.pick_entry()
    creator = office.pick([user, ADMIN])
    url = office.cli(creator, "share", target.path, "--uses", 0).stdout.strip()
    office.links.append((target, creator, token := url.rpartition("/")[2]))
    office.held_by_link[token] = office.oracle.held_now()


def use_a_link_once(office):
    file, user = office.pick_file()
    target = "/download/" + office.cli(user, "share", file.path).stdout.strip().rpartition("/")[2]
    assert office.get(None, target).body == file.content.data, "rule 5: the link does not work"
    assert office.get(None, target).status == 410, "rule 10: a link for one use works twice"


def _link_id(token):
    return hashlib.sha256(urlsafe_b64decode(token.partition(".")[0] + "==")).hexdigest()


def copy_an_address_again(office):
    target, creator, token = office.pick(link for link in office.links if link[0].is_live)
    user = office.pick([creator, office.pick({ADMIN, *office.oracle.readers(target)})])
    answer = office.http(user, "POST", f"/v1/links/{_link_id(token)}/address", check=False)
    if user == creator and office.get(None, f"/download/{token}").status == 200:
        assert answer.json()["token"] == token, "rule 5: the address differs"
    else:
        assert answer.status != 200, f"rule 1: {user} gets the address of {creator}'s link"


def end_the_links(office):
    target, creator, token = link = office.pick(link for link in office.links if link[0].is_live)
    if not target.is_tracked:
        raise NotPossible
    if (manager := office.manager_of(target.area)) != ADMIN and office.pick([True, False]):
        office.cli(manager, "share", target.area.path, "--end", "--id", _link_id(token))
    elif creator == ADMIN or creator in office.oracle.readers(target):
        office.cli(creator, "share", target.path, "--end", "--id", _link_id(token))
    else:
        raise NotPossible
    office.links.remove(link)
    assert office.get(None, f"/download/{token}").status != 200, "rule 5: an ended link still works"


def receive_through_a_link(office):
    oracle = office.oracle
    directory, user = office.pick_directory()
    token = office.cli(user, "share", directory.path, "--upload").stdout.strip().rpartition("/")[2]
    office.upload_targets.append(directory)
    file = oracle.add(directory, office.new_name(".txt"))
    link_uploads.send(office, user, f"/download/{token}/{file.name}", oracle.write(file, user).data)
    assert office.get(None, f"/download/{token}/{file.name}").status != 200, "rule 1: an upload link serves a file"
    return {file: oracle.readers(directory)}


def publish_for_a_while(office):
    share = office.share
    if office.published.has_begun:
        raise NotPossible  # the revocation would end that too
    office.cli(ADMIN, "grant", share.path, "anyone", "read")
    for file in (entry for entry in office.oracle.below(share) if entry.content is not None):
        is_served = office.get(None, f"/public{file.path}").status == 200
        grants = office.get(ADMIN, f"/v1/grants{file.path}").json()["grants"]
        is_listed = any(grant["subject"] == "anyone" and not grant["blocked_by"] for grant in grants)
        assert is_served == is_listed == (not file.private_to), f"rule 1: the public access to {file.path} is wrong"
    office.cli(ADMIN, "revoke", share.path, "anyone")
    assert office.get(None, f"/public{share.path}/").status != 200, "rule 5: the share is still public"


def use_a_limited_key(office):
    """Check that a key for reading one directory only narrows what its user can do."""
    oracle = office.oracle
    directory, user = office.pick_directory()
    key = office.cli(user, "key", "create", "--path", directory.path, "--level", "read").stdout.strip()
    with closing(Caller(office.daemon, user, key)) as client:
        for file in (entry for entry in oracle.tree.values() if entry.content is not None):
            may_read = directory in file.chain and user in oracle.readers(file)
            assert (client.get(file.path).status == 200) == may_read, f"rule 1: the key is wrong about {file.path}"
            answer = client.try_sftp(methodcaller("read_file", file.path))
            assert (answer.status == 200) == may_read, f"rule 1: in SFTP, the key is wrong about {file.path}"
        answer = client.try_sftp(methodcaller("write_file", f"{directory.path}/new", b"x"))
        assert answer.status == 403, "rule 10: a key for reading can write through SFTP"
        assert client.put(f"{directory.path}/new").status == 403, "rule 10: a key for reading can write"
        names = checks.NAME.findall(
            client.request("GET", f"/v1/history{directory.path}?recursive=true").body.decode()
        )
        assert set(names) <= {each.name for each in directory.chain}, "rule 3: a key for reading lists the history"


def rename_the_share(office):
    path = f"/{office.group}-{office.random.getrandbits(32):x}"
    office.cli(ADMIN, "mv", office.share.path, path)
    office.share.name = path


STEPS = {
    toggle_private: 4,
    grant_or_revoke: 2,
    join_or_leave_the_team: 1,
    revoke_in_an_open_directory: 0.3,
    share_a_link: 1.5,
    use_a_link_once: 0.3,
    copy_an_address_again: 0.3,
    end_the_links: 0.5,
    receive_through_a_link: 0.5,
    publish_for_a_while: 0.3,
    use_a_limited_key: 0.3,
    rename_the_share: 1,
}
