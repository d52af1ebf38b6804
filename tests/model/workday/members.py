"""
The steps about privacy, and about what a member may do without ``manage``.

See :mod:`tests.model.workday.work` for what a step returns.
"""

from contextlib import closing

import pytest

from tests.model.workday import checks, work
from tests.model.workday.office import ADMIN, NotPossible
from tests.model.workday.oracle import Entry
from tests.support.caller import Caller


def try_to_hide_over_sftp(office):
    """A new session cannot close an entry. It must say so, instead of seeming to succeed."""
    oracle = office.oracle
    entry, user = office.pick_entry(lambda entry: entry.parent is not None and not entry.is_private)
    mode = int(office.clients[ADMIN].head(entry.path)["x-callfs-mode"], 8)
    if mode not in (0o644, 0o755) or user not in oracle.writers(entry):
        raise NotPossible  # it has ignored a closed mode before
    office.events.append(f"{user}: chmod {entry.path} in a new SFTP session")
    caller = Caller(office.daemon, user, office.clients[user].key)
    with closing(caller), pytest.raises(PermissionError, match="callfs chmod"):
        caller.sftp.chmod(entry.path, mode & 0o700)
    checks.check_tree(office, everywhere=True)


def upload_with_an_intent(office):
    """Upload with ``X-CallFS-Readers``. The response names the result, and a refusal changes nothing."""
    oracle = office.oracle
    file, user = office.pick_file()
    if is_new := office.pick([True, False]):
        file = Entry(file.parent, office.new_name(".txt"), owner=user)
    intent = office.pick(["keep", "private", "local"])
    is_public = file.area is office.share and office.published.prefix is not None
    is_public = is_public and not office.published.is_suspended and not file.private_to
    closes = intent == "private" or (intent == "local" and is_new and is_public)
    if closes and file.owner != user and office.manager_of(file.area) == user:
        raise NotPossible  # the manager would lose access to the file
    target, headers = office.pick(["/v1/files", "/dav"]) + file.path, {"X-CallFS-Readers": intent}
    answer = office.http(user, "PUT", target, oracle.next_content().data, headers, check=False)
    if closes and file.owner != user:
        assert answer.status == 403, f"rule 10: {user} has uploaded a secret into the file of {file.owner}"
        checks.check_tree(office, everywhere=True)
        return None
    if closes and not is_new and not file.is_private:
        result = "closed"
        oracle.note("obstacle")
    else:
        result = "private" if closes or file.is_private else "directory"
    assert answer.get("x-callfs-readers") == result, f"rule 5: the response does not say {result}"
    if is_new:
        oracle.entries.append(file)
    file.is_private |= closes  # as after a chmod, the replaced content becomes a private version
    oracle.write(file, user)
    return {file: oracle.readers(file)}


def try_to_move_a_colleagues_entry_out(office):
    oracle = office.oracle
    user, home = office.pick(office.homes.items())
    entry = office.pick(
        entry
        for entry in oracle.below(office.share)[1:]
        if user in oracle.writers(entry.parent)
        and any(each.owner != ADMIN and not oracle.level(each.owner, home) for each in oracle.below(entry))
    )
    is_moved = work.send_move(office, user, entry.path, f"{home.path}/{office.new_name()}", check=False)
    assert not is_moved, f"sentence 5: {user} has moved {entry.path} out of the share"
    checks.check_tree(office, everywhere=True)


def _two_members(office):
    user = office.pick(office.oracle.writers(office.share))
    return user, office.pick(office.oracle.writers(office.share) - {user})


def _add_file(office, user, directory):
    file = office.oracle.add(directory, office.new_name(".txt"))
    work.upload(office, user, file)
    checks.check_tree(office)
    office.oracle.learn_names()
    return file


def take_back_an_upload(office):
    """Delete an upload, and hide it in the trash. Only its author can, and nothing is destroyed."""
    user, colleague = _two_members(office)
    if "deleted" not in office.oracle.keeps[office.share] or user in office.unrestricted:
        raise NotPossible  # an unrestricted user manages their own files
    file = _add_file(office, user, office.share)
    if office.pick([True, False]):
        work.upload(office, user, file)
    work.remove(office, user, file)
    answer = office.http(colleague, "DELETE", f"/v1/history{file.path}", check=False)
    assert "withdrawn" not in answer.json(), f"sentence 5: {colleague} has hidden the upload of {user}"
    answer = office.http(user, "DELETE", f"/v1/history{file.path}")
    assert answer.json().get("withdrawn"), f"sentence 5: {user} cannot take back an upload"
    office.oracle.withdraw(file)
    checks.check_history(office, [user, colleague])


def share_a_private_directory_for_a_while(office):
    """Let the owner of a private directory grant a member access."""
    oracle = office.oracle
    user, colleague = _two_members(office)
    if user in office.unrestricted:
        raise NotPossible
    directory = oracle.add(office.share, office.new_name())
    office.http(user, "POST", f"/v1/files{directory.path}/", b"", {"X-CallFS-Readers": "private"})
    file = _add_file(office, user, directory)
    strangers = [each for each in office.users if not oracle.level(each, office.share)]
    for grantee, level in [(colleague, "manage"), *((each, "read") for each in strangers)]:
        result = office.cli(user, "grant", directory.path, grantee, level, check=False)
        assert result.exit_code, f"rule 1: {user} has granted {level} to {grantee}"
    result = office.cli(user, "grant", directory.path, colleague, office.pick(["read", "write"]), check=False)
    can_read = office.get(colleague, f"/v1/files{file.path}").status == 200
    assert (result.exit_code, can_read) == (0, True), "rule 5: the grant is wrong"
    office.cli(user, "revoke", directory.path, colleague)
    checks.check_file(office, file, colleague)
    return dict.fromkeys((directory, file), frozenset({user}))


def revoke_in_the_trash(office):
    """End the grant and the link of a deleted directory. Restoring it must not reopen them."""
    oracle, share = office.oracle, office.share
    user = office.pick(oracle.writers(share))
    guest = office.pick(user for user in office.users if not oracle.level(user, share))
    if "deleted" not in oracle.keeps[share]:
        raise NotPossible
    directory = oracle.add(share, office.new_name())
    office.cli(user, "mkdir", directory.path)
    file = _add_file(office, user, directory)
    office.cli(ADMIN, "grant", directory.path, guest, "write")
    oracle.known_names[guest].add(directory.name)
    token = office.cli(user, "share", directory.path, "--uses", 0).stdout.strip().rpartition("/")[2]
    work.remove(office, user, directory)
    report = office.cli(ADMIN, "access", "--user", guest).output
    assert directory.path in report, f"rule 1: the report omits a grant in the trash:\n{report}"
    office.cli(ADMIN, "revoke", directory.path, guest)
    office.cli(user, "share", directory.path, "--end")
    checks.check_history(office, [guest])
    office.cli(user, "trash", "restore", directory.path)
    directory.is_deleted = False
    checks.check_file(office, file, guest)
    assert office.get(None, f"/download/{token}/{file.name}").status != 200, "rule 5: an ended link works again"


def close_and_delete_a_colleagues_file(office):
    """Close a directory with a colleague's file, perhaps overwrite that, and delete it all. The owner finds it."""
    oracle, share = office.oracle, office.share
    user, owner = _two_members(office)
    if "deleted" not in oracle.keeps[share]:
        raise NotPossible
    directory = oracle.add(share, office.new_name())
    office.cli(user, "mkdir", directory.path)
    file = _add_file(office, owner, directory)
    seen = file.content
    office.cli(user, "chmod", "o-r", directory.path)
    checks.check_tree(office, everywhere=True)
    if "overwritten" in oracle.keeps[share] and office.pick([True, False]):
        work.upload(office, user, file)
    work.remove(office, user, directory)
    (item,) = office.items(owner, f"/v1/history{file.path}")
    body = office.get(owner, f"/v1/history{file.path}?version={item['version']}").body
    assert body == seen.data, f"rule 4: {owner} does not get the last version that they could read"
    report = office.cli(user, "access", share.path).output
    assert f"user:{owner} to copy" in report, f"rule 1: the report omits a stranded file:\n{report}"
    checks.check_history(office, [user, owner])


def take_a_colleagues_name(office):
    """Choose another user's name as the display name. It is shown to the team, and gives no access."""
    user, colleague = _two_members(office)
    office.http(user, "PATCH", "/v1/me", {"display_name": colleague})
    for viewer in (ADMIN, *(office.oracle.team if user in office.oracle.team else [user])):
        names = office.get(viewer, "/v1/display-names").json()["display_names"]
        assert names.get(user) == colleague, f"rule 5: {viewer} does not see the display name of {user}"
    checks.check_names(office, user)


def hire_a_namesake(office):
    """Add a user, who reaches nothing of the team. After they have left, their name does not open their home."""
    name = f"{office.group}-{len(office.events)}"
    with closing(Caller(office.daemon, name, office.cli(ADMIN, "user", "add", name).stdout.strip())) as newcomer:
        for area in office.areas:
            assert newcomer.request("GET", f"/v1/files{area.path}/").status >= 400, (
                f"rule 13: {name} reads {area.path}"
            )
    office.cli(ADMIN, "user", "remove", name)
    assert office.cli(ADMIN, "user", "add", name, check=False).exit_code, "rule 13: a namesake has got the home"
    office.http(ADMIN, "DELETE", f"/v1/files/home/{name}")


STEPS = {
    try_to_hide_over_sftp: 0.5,
    upload_with_an_intent: 1.5,
    try_to_move_a_colleagues_entry_out: 1,
    take_back_an_upload: 0.6,
    share_a_private_directory_for_a_while: 0.5,
    revoke_in_the_trash: 0.4,
    close_and_delete_a_colleagues_file: 0.5,
    take_a_colleagues_name: 0.3,
    hire_a_namesake: 0.2,
}
