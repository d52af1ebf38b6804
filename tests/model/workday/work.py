"""
The steps of ordinary work: creating, editing, copying, renaming and deleting.

A step acts through a front end and tells the oracle. Entries keep their readers, unless the step returns others for
them, or ``None`` to leave them open.
"""

import os
import shutil

from tests.model.workday import checks
from tests.model.workday.office import ESTABLISHED_SECONDS, NotPossible
from tests.model.workday.oracle import Content, Entry
from tests.model.workday.publishing import follows_local_modes, is_published_by_policy
from tests.support.caller import write_file
from tests.support.copies import finished

UMASKS = (0o022, 0o077)
"""The umasks of SFTP clients. They must not decide who can read."""


def _put_by_sftp(office, user, path, data):
    office.sftp(user, write_file, path, data, st_mode=0o666 & ~office.pick(UMASKS))


def upload(office, user, file, base_size=100):
    """Write new content to a file through any front end."""
    content = office.oracle.write(file, user, base_size)
    data = content.data
    match office.pick(["cli", "rest", "dav", "sftp", *["s3"] * (file.area is office.share)]):
        case "cli":
            office.cli(user, "put", "-", file.path, input=data)
        case "rest" if len(data) % 2:
            prefix = office.token_prefix(user, file.path, "create", "replace", "thumbnail")
            office.http(None, "PUT", f"{prefix}/v1/files{file.path}", data)
            office.oracle.credit_application(content, content.follows)
        case "rest":
            office.http(user, "PUT", f"/v1/files{file.path}", data)
        case "dav":
            office.dav(user, "PUT", file.path, data)
        case "sftp":
            _put_by_sftp(office, user, file.path, data)
        case "s3":
            office.s3(user, "PUT", file.path, data)
            office.oracle.credit_application(content, content.follows)


def create(office):
    directory, user = office.pick_directory()
    file = office.oracle.add(directory, office.new_name(".txt"))
    upload(office, user, file)
    return {file: office.oracle.readers(directory)}


def make_directory(office):
    parent, user = office.pick_directory()
    directory = office.oracle.add(parent, office.new_name())
    if office.pick(["cli", "cli", "sftp"]) == "cli":
        office.cli(user, "mkdir", directory.path)
    else:
        office.sftp(user, "mkdir", directory.path, 0o777 & ~office.pick(UMASKS))
    file = office.oracle.add(directory, office.new_name(".txt"))
    upload(office, user, file)
    return dict.fromkeys((directory, file), office.oracle.readers(parent))


def overwrite(office):
    file, user = office.pick_file()
    upload(office, user, file)


def edit_a_download(office):
    file, user = office.pick_file()
    local = office.folder / office.new_name()
    if is_sftp := office.pick([False, False, True]):
        office.sftp(user, "get", file.path, local)
    else:
        office.cli(user, "get", file.path, local)
    assert local.read_bytes() == file.content.data, "rule 5: the download has other content"
    local.write_bytes(office.oracle.write(file, user).data)
    if is_sftp:
        office.sftp(user, "put", local, file.path)
    else:
        office.cli(user, "put", local, file.path)


def sync_down_and_up(office):
    oracle = office.oracle
    directory, user = office.pick_directory()
    entries = oracle.below(directory)
    if any(user not in oracle.readers(entry) for entry in entries):
        raise NotPossible
    file = office.pick(entry for entry in entries if entry.content is not None)
    local = office.folder / office.new_name()
    office.cli(user, "sync", f":{directory.path}", local)
    (local / os.path.relpath(file.path, directory.path)).write_bytes(oracle.write(file, user).data)
    new = oracle.add(directory, office.new_name(".txt"))
    (local / new.name).write_bytes(oracle.write(new, user).data)
    (local / new.name).chmod(0o644)
    office.cli(user, "sync", local, f":{directory.path}")
    shutil.rmtree(local)
    # The download of a share is closed, so its new files are kept from visitors. Others beside them may be too.
    if is_published_by_policy(office, new):
        return {new: frozenset({user})}
    return {new: None if follows_local_modes(office, directory) else oracle.readers(directory)}


def _copy_on_a_mount(session, source, destination):
    """Copy a file as ``cp`` does through ``sshfs``."""
    with session.opened(source, "rb") as file:
        write_file(session, destination, file.read(), st_mode=file.stat().st_mode)


def copy(office):
    """Copy a file or directory next to itself. The copied files are then edited, so that contents stay unique."""
    oracle = office.oracle
    source, user = office.pick_entry(lambda entry: entry.parent is not None and len(oracle.below(entry)) < 4)
    if any(user not in oracle.readers(entry) for entry in oracle.below(source)):
        raise NotPossible
    is_file = source.content is not None
    copies = {}
    for entry in sorted(oracle.below(source), key=lambda entry: entry.path):
        name = office.new_name(".txt" * is_file) if entry is source else entry.name
        copies[entry] = oracle.add(copies.get(entry.parent, source.parent), name)
        if entry.content is not None:
            copies[entry].content = Content(entry.content.size, copies[entry], {user}, writer=user)
            entry.content.copies.append(copies[entry].content)
    path = copies[source].path
    # The manual gives an S3 copy the permissions of its destination.
    is_for_s3 = is_file and source.area is office.share and not source.is_private
    match office.pick(["cli", "dav", "background", *["rest", "sftp"] * is_file, *["s3"] * is_for_s3]):
        case "background":
            order = {
                "directory": source.parent.path,
                "entries": [{"source": source.path, "name": copies[source].name}],
            }
            result = finished(office.clients[user], office.http(user, "POST", "/v1/copies", order).json()["id"])
            assert result["state"] == "done", f"rule 5: the copy has ended as {result}"
        case "cli":
            office.cli(user, "cp", "-r", source.path, path)
        case "dav":
            office.dav(user, "COPY", source.path, to=path)
        case "rest":
            office.http(user, "POST", f"/v1/files{path}?copy_from={source.path}", b"")
        case "sftp":
            office.sftp(user, _copy_on_a_mount, source.path, path)
        case "s3":
            office.s3(user, "PUT", path, headers={"x-amz-copy-source": source.path})
    expected = {new: oracle.readers(entry) for entry, new in copies.items()}
    checks.check_tree(office)
    checks.check_readers(office, expected)
    for new in copies.values():
        if new.content is not None:
            upload(office, user, new)
    return expected


def copy_into_the_share(office):
    """Copy a file from a home. Either the team can read the copy, or the command says that it is private."""
    oracle = office.oracle
    source, user = office.pick_entry(lambda entry: entry.content is not None and entry.area is not office.share)
    if user not in oracle.writers(office.share):
        raise NotPossible
    new = oracle.add(office.share, office.new_name(".txt"))
    new.content = Content(source.content.size, new, {user}, writer=user)
    source.content.copies.append(new.content)
    options = ["--share"] * (not source.private_to and office.random.random() < 0.5)
    output = office.cli(user, "cp", *options, source.path, new.path).output
    checks.check_tree(office)
    assert not (options and new.is_private), "rule 10: --share was ignored"
    assert new.is_private == bool(source.private_to), "sentences 1 and 2: the copy has the wrong readers"
    assert not new.is_private or "private" in output, "rule 5: nobody can read the copy, and cp does not say so"
    upload(office, user, new)


def send_move(office, user, source, path, check=True):
    """Move an entry through any front end, and return whether that succeeded."""
    match office.pick(["cli", "rest", "dav", "sftp"]):
        case "cli":
            return office.cli(user, "mv", source, path, check=check).exit_code == 0
        case "rest":
            answer = office.http(user, "PATCH", f"/v1/files{source}", {"destination": path}, check=check)
        case "dav":
            answer = office.dav(user, "MOVE", source, to=path, check=check)
        case "sftp":
            answer = office.sftp(user, office.pick(["rename", "posix_rename"]), source, path, check=check)
    return answer.status < 300


def move(office, user, entry, parent, name):
    source = entry.path
    office.oracle.move(entry, parent, name)
    send_move(office, user, source, entry.path)


def may_need_manage(office, user, entry, target):
    """Return whether a move could take another user's entry out of their reach."""
    if office.manager_of(entry.area) == user:
        return False
    leaves = target.area is not entry.area or bool(target.private_to)
    return leaves and any(each.owner != user for each in office.oracle.below(entry))


def rename(office):
    entry, user = office.pick_entry(lambda entry: entry.parent is not None)
    move(office, user, entry, entry.parent, office.new_name(".txt" * (entry.content is not None)))


def rename_and_reuse_the_name(office):
    file, user = office.pick_file()
    name = file.name
    move(office, user, file, file.parent, office.new_name(".txt"))
    office.oracle.note("obstacle")
    upload(office, user, office.oracle.add(file.parent, name))
    office.skip(ESTABLISHED_SECONDS)  # deleting the renamed file any sooner could complete a save


def move_over_another_file(office):
    oracle = office.oracle
    file, user = office.pick_file()
    other = office.pick(
        each
        for each in oracle.below(file.area)
        if each.content is not None and each is not file and user in oracle.writers(each)
    )
    if may_need_manage(office, user, file, other.parent):
        raise NotPossible
    if other.is_private and file.owner != user:
        raise NotPossible  # the file would have to become private, which only its owner may decide
    source, is_kept = file.path, "overwritten" in oracle.keeps[file.area]
    oracle.delete(other)
    # It counts either as deleted, or as an earlier version of its successor.
    other.is_tracked, other.content.is_promised = False, is_kept
    oracle.move(file, other.parent, other.name)
    oracle.note("obstacle")
    match office.pick(["cli", "dav", "sftp"]):
        case "cli":
            office.cli(user, "mv", "--force", source, file.path)
        case "dav":
            office.dav(user, "MOVE", source, to=file.path)
        case "sftp":
            office.sftp(user, "posix_rename", source, file.path)
    must_be_private = file.is_private or other.is_private
    checks.check_tree(office)
    assert file.is_private == must_be_private, "sentence 2: a replacement is private exactly if either file was"
    return {file: None}


def move_elsewhere(office):
    oracle = office.oracle
    entry, user = office.pick_entry(lambda entry: entry.parent is not None)
    directories = [each for each in oracle.tree.values() if each.content is None and user in oracle.writers(each)]
    target = office.pick(
        each for each in directories if entry not in each.chain and f"{each.path}/{entry.name}" not in oracle.tree
    )
    moved = oracle.below(entry)
    if any(user not in oracle.readers(each) for each in moved) or may_need_manage(office, user, entry, target):
        raise NotPossible
    move(office, user, entry, target, entry.name)
    for content in oracle.contents.values():
        if entry in content.file.chain:
            content.payers.add(user)
    return dict.fromkeys(moved)


def publish_again(office):
    """Replace a directory. To its users, it stays the same directory, and only its entries change."""
    oracle = office.oracle
    directory, user = office.pick_entry(lambda entry: entry.content is None and entry.parent is not None)
    if any(user not in oracle.readers(each) for each in oracle.below(directory)):
        raise NotPossible
    staging = oracle.add(directory.parent, office.new_name())
    office.cli(user, "mkdir", staging.path)
    file = oracle.add(staging, office.new_name(".txt"))
    upload(office, user, file)
    oracle.learn_names()
    office.cli(user, "mv", "-T", "--replace-directory", staging.path, directory.path)
    for entry in oracle.below(directory):
        if entry.parent is directory:
            oracle.delete(entry)
    oracle.move(file, directory, file.name)
    oracle.delete(staging, permanently=True)
    return {file: oracle.readers(directory)}


def remove(office, user, entry):
    oracle, path = office.oracle, entry.path
    if any(user not in oracle.readers(each) for each in oracle.below(entry)):
        raise NotPossible
    is_for_sftp = oracle.below(entry) == [entry]  # SFTP has no request that deletes a tree
    oracle.delete(entry)
    is_for_s3 = entry.content is not None and entry.parent is office.share
    match office.pick(["cli", "rest", "dav", *["sftp"] * is_for_sftp, *["s3"] * is_for_s3]):
        case "rest" if entry.content is not None and len(path) % 2:
            office.http(None, "DELETE", f"{office.token_prefix(user, path, 'delete')}/v1/files{path}")
            oracle.credit_application(removed=entry.content)
        case "cli":
            is_promised = "Kept until" in office.cli(user, "rm", "-r", path).stderr
            assert is_promised != entry.is_destroyed, "rule 4: rm does not report what the policy keeps"
        case "rest":
            office.http(user, "DELETE", f"/v1/files{path}?recursive=true")
        case "dav":
            office.dav(user, "DELETE", path)
        case "sftp":
            office.sftp(user, "rmdir" if entry.content is None else "remove", path)
        case "s3":
            office.s3(user, "DELETE", path)
            oracle.credit_application(removed=entry.content)


def delete(office):
    entry, user = office.pick_entry(lambda entry: entry.parent is not None)
    remove(office, user, entry)


def write_with_an_option(office):
    """Check rule 10: a request with an option either has the option's effect, or is refused and has none."""
    oracle = office.oracle
    file, user = office.pick_file()
    option = office.pick([{"If-None-Match": "*"}, {"If-Match": '"stale"'}, {"X-CallFS-Create-Mode": "0600"}])
    is_condition = "X-CallFS-Create-Mode" not in option
    if not is_condition:
        file = Entry(file.parent, office.new_name(".txt"))
    data = oracle.next_content().data
    route = office.pick(["/v1/files", "/dav", *["S3"] * (file.area is office.share)])
    if route == "S3":
        answer = office.s3(user, "PUT", file.path, data, option, check=False)
    else:
        answer = office.http(user, "PUT", route + file.path, data, option, check=False)
    if answer.status < 300:
        assert not is_condition, f"rule 10: {option} was ignored"
        oracle.entries.append(file)
        oracle.write(file, user).is_from_application = route == "S3"
        checks.check_tree(office)
        assert file.is_private, f"rule 10: {option} was ignored"


STEPS = {
    create: 3,
    make_directory: 2,
    overwrite: 4,
    edit_a_download: 2,
    sync_down_and_up: 1,
    copy: 2,
    copy_into_the_share: 1,
    rename: 3,
    rename_and_reuse_the_name: 1,
    move_over_another_file: 1,
    move_elsewhere: 2,
    publish_again: 1,
    delete: 3,
    write_with_an_option: 1,
}
