"""
The steps that need an open file, which only SFTP has. See :mod:`tests.model.workday.work` for what a step returns.

Each user's session stays open all day, so it also lasts through the changes of the other steps.
"""

from contextlib import closing, suppress

from paramiko import SSHException

from tests.model.workday import checks, sharing
from tests.model.workday.office import ADMIN
from tests.model.workday.oracle import READ, WRITE
from tests.support.caller import Caller, register_ssh_key
from tests.support.http import quoted
from tests.support.waiting import eventually
from tests.web.webdav.case import LOCK

BLOCK_BYTES = 64
STREAMED_BYTES = 300_000
"""A size at which the server no longer holds an open file in memory."""


def edit_in_place(office):
    """Write only the blocks that differ, from last to first."""
    file, user = office.pick_file()
    old, new = file.content.data, office.oracle.write(file, user).data
    office.events.append(f"{user}: SFTP changes {file.path} in place to {len(new)} bytes")
    session = office.clients[user].sftp
    with session.opened(file.path, "r+b") as opened:
        opened.truncate(len(new))
        for start in reversed(range(0, len(new), BLOCK_BYTES)):
            if (block := new[start : start + BLOCK_BYTES]) != old[start : start + BLOCK_BYTES]:
                opened.seek(start)
                opened.write(block)
        assert session.read_file(file.path) == new, "rule 5: a session does not see its own changes"
    checks.check_file(office, file, user)


def append(office):
    file, user = office.pick_file()
    office.sftp(user, "write_file", file.path, office.oracle.append(file, user), "ab")
    checks.check_file(office, file, user)


def create_exclusively(office):
    file, user = office.pick_file()
    answer = office.sftp(user, "write_file", file.path, b"x", "wxb", check=False)
    assert answer.status != 200, "rule 10: O_EXCL was ignored"
    checks.check_file(office, file, user)


def compete_for_a_lock_file(office):
    file, user = office.pick_file()
    rival, path = office.pick(sorted(office.oracle.writers(file))), f"{file.parent.path}/{office.new_name('.lock')}"
    office.events.append(f"{user} and {rival}: SFTP opens {path} exclusively")
    session = office.clients[user].sftp
    with session.opened(path, "wxb"), closing(Caller(office.daemon, rival, office.clients[rival].key)) as other:
        answer = other.try_sftp(lambda second: second.write_file(path, b"x", "wxb"))
        assert answer.status != 200, "rule 10: two sessions hold one O_EXCL file"
        session.remove(path)
    _lose_a_lock(office, file, user, rival)
    _check_unchanged(office, file, user)


def _lose_a_lock(office, file, user, rival):
    locks = f"/v1/locks{quoted(file.path)}"
    office.events.append(f"{user} locks {file.path}, and writes it after {rival} has taken over")
    holder, successor = office.clients[user], office.clients[rival]
    lost = holder.request("POST", locks).json()["id"]
    assert successor.request("POST", locks).status == 423, "rule 10: two clients hold one lock"
    assert holder.request("DELETE", f"{locks}?id={lost}").status == 204
    taken = successor.request("POST", locks).json()["id"]
    for method, route in (("PUT", "/v1/files"), ("DELETE", "/v1/files"), ("PUT", "/dav"), ("DELETE", "/dav")):
        answer = holder.request(method, f"{route}{quoted(file.path)}", b"", {"X-CallFS-Lock": lost})
        assert answer.status == 412, "rule 10: a change has ignored its lost lock"
    assert successor.request("DELETE", f"{locks}?id={taken}").status == 204


def keep_a_file_open_during_an_overwrite(office):
    file, user = office.pick_file()
    client, writer = office.clients[user], office.pick(sorted(office.oracle.writers(file)))
    office.events.append(f"{user}: SFTP opens {file.path} for editing")
    with client.sftp.opened(file.path, "r+b") as opened:
        office.http(writer, "PUT", f"/v1/files{file.path}", office.oracle.write(file, writer).data)
        assert client.try_sftp(lambda _: opened.read()).status == 409, "rule 5: an editor reads replaced content"
    _check_unchanged(office, file, user)


def _begin_write(office, client, path, data):
    office.events.append(f"{client.user}: SFTP opens {path} and writes {len(data)} bytes")
    opened = client.sftp.open(path, "wb", bufsize=0)
    opened.write(data)
    return opened


def _pick_target(office, file):
    return office.pick([file.path, f"{file.parent.path}/{office.new_name('.txt')}"])


def _check_unchanged(office, file, user):
    checks.check_file(office, file, user)
    checks.check_tree(office, everywhere=True)


def _check_kept(office, user, path, data):
    """Check that the newest unfinished upload to a path has some data, and that only its writer can read it."""
    target = f"/v1/history{path}.unfinished"

    def versions():
        return [each["version"] for each in office.items(ADMIN, f"{target}?limit=100") if each["size"] == len(data)]

    version = f"{target}?version={eventually(versions)[0]}"
    assert office.get(user, version).body == data, f"rule 4: {user} cannot recover the upload to {path}"
    for other in set(office.users) - {user, ADMIN}:
        assert office.get(other, version).status != 200, f"rule 1: {other} reads an unfinished upload of {user}"


def lose_the_connection(office):
    file, user = office.pick_file()
    client = office.clients[user]
    path, size = _pick_target(office, file), office.pick([50, STREAMED_BYTES])
    # paramiko would close a file that is not referenced.
    _opened = _begin_write(office, client, path, bytes(size))
    checks.check_tree(office, everywhere=True)
    office.events.append(f"{user}: the SFTP connection drops")
    client.end_session()
    assert client.sftp.read_file(file.path) == file.content.data, "rule 5: an unfinished write was published"
    _check_kept(office, user, path, bytes(size))
    if path == file.path:
        answer = office.sftp(user, "write_file", path, b"rest", "ab", check=False)
        assert answer.status != 200, "rule 5: an append has joined two files"
        checks.check_tree(office, everywhere=True)
        office.sftp(user, "write_file", path, office.oracle.write(file, user).data)
    _check_unchanged(office, file, user)


def resume_an_upload(office):
    file, user = office.pick_file()
    client, data = office.clients[user], office.oracle.next_content().data
    _opened = _begin_write(office, client, file.path, data[: office.pick([0, len(data) // 2, len(data)])])
    office.events.append(f"{user}: the SFTP connection drops, and the upload is resumed")
    client.end_session()
    with client.sftp.opened(file.path, "r+b") as opened:
        opened.seek(offset := opened.stat().st_size)
        opened.write(data[offset:])
    office.oracle.write(file, user)
    checks.check_file(office, file, user)


def revoke_a_key_during_a_write(office):
    file, user = office.pick_file()
    device = {"label": "laptop", "path": "/", "url": office.daemon.origin}
    key = office.http(user, "POST", "/v1/devices", device).json()
    with closing(Caller(office.daemon, user, key["key"])) as client:
        key_id = key["id"]
        if office.pick([True, False]):
            client.ssh_key, key_id = register_ssh_key(office.clients[user])
        opened = _begin_write(office, client, _pick_target(office, file), b"x")
        if key_id == key["id"]:
            assert client.request("LOCK", f"/dav{quoted(file.path)}", LOCK).status == 200
        office.cli(user, "key", "revoke", key_id)
        with suppress(OSError, EOFError, SSHException):
            client.sftp.close_file(opened)
            raise AssertionError("rule 1: a session outlives its key")
    _check_unchanged(office, file, user)
    office.http(user, "PUT", f"/v1/files{file.path}", office.oracle.write(file, user).data)


def change_a_grant_during_a_write(office):
    """The grant at the time of closing decides whether a file is published."""
    oracle = office.oracle
    file = office.pick(entry for entry in oracle.tree.values() if entry.content and not entry.private_to)
    area = file.area
    manager = office.manager_of(area)
    user = office.pick(user for user in office.users if oracle.level(user, area) < WRITE)
    office.cli(manager, "grant", area.path, user, "write")
    oracle.grants[area][user] = WRITE
    oracle.learn_names()
    opened = _begin_write(office, office.clients[user], file.path, oracle.next_content().data)
    match office.pick(["write", "read", "none"]):
        case "read":
            office.cli(manager, "grant", area.path, user, "read")
            oracle.grants[area][user] = READ
        case "none":
            office.cli(manager, "revoke", area.path, user)
            oracle.revoke(area, user)
    is_published = office.sftp(user, "close_file", opened, check=False).status == 200
    assert is_published == (user in oracle.writers(file)), f"rule 1: {user}'s session has its former grant"
    if is_published:
        oracle.write(file, user)
    _check_unchanged(office, file, user)
    if not is_published:  # the upload would count as unfinished again after a later grant
        office.http(manager, "PUT", f"/v1/files{file.path}", oracle.write(file, manager).data)
    return sharing.look_around(office, user)


def lower_a_quota_during_a_write(office):
    directory, user = office.pick_directory()
    opened = _begin_write(office, office.clients[user], f"{directory.path}/{office.new_name('.txt')}", bytes(50))
    office.cli(ADMIN, "user", "set", user, "--quota", "10B")
    answer = office.sftp(user, "close_file", opened, check=False)
    office.cli(ADMIN, "user", "set", user, "--quota", "none")
    assert b"quota" in answer.body, f"rule 10: {user}'s session has its former quota"
    checks.check_tree(office, everywhere=True)


STEPS = {
    edit_in_place: 2,
    append: 1.5,
    create_exclusively: 0.3,
    compete_for_a_lock_file: 0.4,
    keep_a_file_open_during_an_overwrite: 0.4,
    lose_the_connection: 0.7,
    resume_an_upload: 0.7,
    revoke_a_key_during_a_write: 0.4,
    change_a_grant_during_a_write: 0.7,
    lower_a_quota_during_a_write: 0.4,
}
