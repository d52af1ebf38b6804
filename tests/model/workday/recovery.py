"""The steps that use or limit the history. See :mod:`tests.model.workday.work` for what a step returns."""

import itertools
import re
from posixpath import basename

from tests.model.workday import checks, work
from tests.model.workday.office import ADMIN, KEEP_ALL, NotPossible
from tests.model.workday.oracle import Content, Entry, is_within
from tests.model.workday.player import SCRATCH

LARGE = 20_000
OVER_A_DAY = 90_000

_NOTE = re.compile(r": reopened |: entries that were deleted from it separately")
_LOST_ACL = re.compile(r"the ACL public-read of \S+ no longer works")
_LOST_LINK = re.compile(r"the (download|upload) link of \S+ to \S+ no longer works")


def _has_recovered(office, result):
    """Return whether a recovery has succeeded, except for ACLs. They end with their content, and it must say so."""
    return result.exit_code == 0 or (office.published.has_begun and _reports_only(result, _LOST_ACL))


def _reports_only(result, loss):
    problems = [line for line in result.stderr.splitlines() if not _NOTE.search(line)]
    return bool(problems) and all(loss.search(line) for line in problems)


def _restore(office, user, command, path, *options):
    result = office.cli(user, *command.split(), path, *options, check=False)
    # A file that returns without its deleted directory lacks the links to that directory.
    linked = [*(target for target, _, _ in office.links), *office.upload_targets]
    leaves_links = any(not target.is_live and path.startswith(f"{target.path}/") for target in linked)
    # A version returns without the links that ended when its file was recreated.
    leaves_links |= any(file.is_live and file.path == path for file in office.unlinked)
    is_restored = _has_recovered(office, result) or (leaves_links and _reports_only(result, _LOST_LINK))
    assert is_restored, f"rule 4: {user} cannot restore"


def _pick_old(office, condition):
    """Return a content in the history, a user who must find it, and its version."""
    oracle = office.oracle
    content, user = office.pick(
        (content, user)
        for content in oracle.promised()
        for user in office.users
        if oracle.must_find_old(user, content) and condition(content, user)
    )
    path = content.file.path
    versions = [
        item["version"]
        for item in office.items(user, f"/v1/history{path}?limit=100")
        if item["size"] == content.size
    ]
    assert versions, f"rule 3: {user} does not find the old content {content.size} at {path}"
    content.payers.add(user)
    return content, user, versions[0]


def restore_a_version(office):
    content, user, version = _pick_old(office, lambda content, _: content.file.is_live)
    file = content.file
    _restore(office, user, "versions", file.path, "--restore", version)
    office.oracle.replace(file, content)
    # A version that was private may return as it was.
    return {file: None} if content.pasts[-1].private_to else None


def restore_from_the_trash(office):
    oracle = office.oracle
    content, user, version = _pick_old(
        office, lambda content, _: content.file.content is content and content.file.path not in oracle.tree
    )
    file = content.file
    _restore(office, user, "trash restore", file.path, "--version", version)
    file.is_deleted = False
    return {file: oracle.readers(file)}


def delete_and_restore_a_directory(office):
    """Delete a directory, and restore it. A file that was deleted from it earlier may be restored first."""
    oracle = office.oracle
    directory, user = office.pick_entry(lambda entry: entry.content is None and entry.parent is not None)
    entries = oracle.below(directory)
    if "deleted" not in oracle.keeps[directory.area] or any(user not in oracle.readers(each) for each in entries):
        raise NotPossible
    files = [entry for entry in entries if entry.content is not None and entry.parent is directory]
    deleted = [*office.random.sample(files, min(len(files), office.pick([0, 1]))), directory]
    for entry in deleted:
        work.remove(office, user, entry)
    if directory.is_private:  # its files cannot return before it does, because they would become readable
        deleted.reverse()
    for entry in deleted:
        _restore(office, user, "trash restore", entry.path)
        entry.is_deleted = False
    office.listed.clear()
    for entry in entries:
        if entry.content is not None:
            entry.content.payers.add(user)


def delete_and_restore_a_home(office):
    user = office.pick(user for user in office.unrestricted if user not in office.homes)
    if office.cli(user, "rm", "-r", f"/home/{user}", check=False).exit_code == 0:
        result = office.cli(user, "trash", "restore", f"/home/{user}", check=False)
        assert result.exit_code == 0, f"rule 4: {user} cannot restore the home"


def take_a_version_home(office):
    """Restore a version from the share to a home, and destroy it there. The share must keep it."""
    oracle = office.oracle
    content, user, version = _pick_old(
        office, lambda content, user: content.file.area is office.share and user in office.homes
    )
    file = oracle.add(office.homes[user], office.new_name(".txt"))
    file.content = Content(content.size, file, {user})
    command = ("trash", "restore", content.file.path, "--version", version, "--to", file.path)
    result = office.cli(user, *command, check=False)
    # The home gets a copy, so the links of a deleted file stay in the share's trash.
    lacks_only_links = not content.file.is_live and _reports_only(result, _LOST_LINK)
    assert result.exit_code == 0 or lacks_only_links, f"rule 4: {user} cannot restore"
    checks.check_tree(office)
    oracle.learn_names()
    office.cli(user, "rm", "--permanent", file.path)
    oracle.delete(file, permanently=True)
    checks.check_history(office, [])


def delete_permanently(office):
    file, _ = office.pick_file()
    oracle, manager = office.oracle, office.manager_of(file.area)
    versions = [each for each in oracle.promised() if each.file is file]
    if office.cli(manager, "rm", "--permanent", file.path, check=False).exit_code:
        is_foreign = any(past.area is not file.area for each in oracle.contents.values() for past in each.pasts)
        assert manager != ADMIN, "rule 5: an administrator cannot delete a file permanently"
        assert is_foreign, f"rule 5: {manager} cannot delete {file.path} permanently"
        checks.check_history(office, [])
        office.cli(ADMIN, "rm", "--permanent", file.path)
    certain = {each.size for each in versions if oracle.is_tracked(file) and not (each.copies or each.stays_at)}
    oracle.delete(file, permanently=True)
    for content in oracle.promised():
        if content.file is file or not (oracle.is_tracked(content.file) and oracle.is_tracked(file)):
            content.is_promised = False
    left = certain.intersection(item["size"] for item in checks.history(office))
    assert not left, f"rule 5: the history still has the versions {left} of {file.path}"
    checks.check_history(office, [])


def empty_the_trash(office):
    oracle = office.oracle
    directory, _ = office.pick_directory()
    office.cli(ADMIN, "trash", "empty", directory.path, "--yes")
    oracle.note("obstacle")
    for content in oracle.promised():
        past = content.pasts[-1]
        is_inside = directory in (*content.file.chain, *past.ancestors) or is_within(past.path, directory.path)
        if is_inside or not oracle.is_tracked(content.file):
            content.is_promised = False
    for entry in oracle.entries:
        entry.is_destroyed |= not entry.is_live and (directory in entry.chain or not oracle.is_tracked(entry))


def erase_a_directory(office):
    """The history of everything else must stay, also that of the files which were moved out."""
    oracle = office.oracle
    directory, _ = office.pick_entry(lambda entry: entry.content is None and entry.parent is not None)
    path = directory.path
    office.cli(ADMIN, "erase", path, "--yes")
    oracle.delete(directory, permanently=True)
    for content in oracle.promised():
        file = content.file
        places = [file.path, content.stays_at or file.path]
        if file.is_destroyed or any(each.is_destroyed for each in file.chain) or content.copies:
            places += [past.path for past in content.pasts]
        if any(is_within(each, path) for each in places) or not oracle.is_tracked(file):
            content.is_promised = False
    for entry in oracle.entries:
        entry.is_destroyed |= not entry.is_live and (is_within(entry.path, path) or not oracle.is_tracked(entry))
    # The versions of a file that was moved out are listed with the path that it had then.
    moved_out = {size for size, each in oracle.contents.items() if each.is_promised or each.file.is_live}
    items = [item for item in checks.history(office) if item["size"] not in moved_out]
    left = [item["path"] for item in items if is_within(item["path"], path)]
    assert not left, f"rule 5: the history still has {left}"
    checks.check_history(office, [])


def change_the_policy(office):
    options, keeps = office.pick(
        [
            (["--keep", "30d", "--overwrites"], KEEP_ALL),
            (["--keep", "30d", "--no-overwrites"], {"deleted"}),
            (["--keep", "0"], set()),
        ]
        if office.oracle.keeps[office.share] == KEEP_ALL
        else [(["--keep", "30d", "--overwrites"], KEEP_ALL)]
    )
    office.cli(ADMIN, "policy", "set", office.share.path, *options)
    office.oracle.keeps[office.share] = keeps
    office.oracle.note("obstacle")


def roll_back(office):
    oracle = office.oracle
    moment = office.pick(oracle.moments[-8:])
    directory, user = office.pick_entry(
        lambda entry: entry.content is None and entry in moment.entries and oracle.is_tracked(entry)
    )
    renames = office.random.random() < 0.5
    return roll_back_to(office, office.pick([user, ADMIN]), directory, moment, renames)


def _without_temporary_files(office, sizes):
    """
    Delete the temporary files that a rollback has returned, and return the other sizes.

    A name that is deleted and refilled within a minute counts as one file, which also exists in between.
    """
    scratch = {len(content) for content in SCRATCH.values()}
    returned = {
        path for path, size in sizes.items() if size in scratch and not checks.NAME.fullmatch(basename(path))
    }
    for path in returned:
        office.http(ADMIN, "DELETE", f"/v1/files{path}")
    return {path: size for path, size in sizes.items() if path not in returned}


def _lacks_only_links_in_the_trash(result, then):
    """
    Return whether a rollback misses only the links of files that were overwritten and then deleted.

    The version returns. The deleted file stays in the trash with its links, and the rollback must say so.
    """
    paths = [
        re.escape(each)
        for path, (entry, content, _) in then.items()
        if content and not entry.is_live and (entry.content is not content or len(content.pasts) > 1)
        for each in (path, entry.path)
    ]
    return _reports_only(result, re.compile(rf"the download link of \S+ to ({'|'.join(paths)}) no longer works"))


def roll_back_to(office, user, directory, moment, renames):
    oracle, area, former = office.oracle, directory.area, moment.entries[directory][0]
    command = ["rollback", directory.path, "--to", moment.time, *["--renames"] * renames]
    then = {
        directory.path + path.removeprefix(former): (entry, content, readers)
        for entry, (path, content, readers) in moment.entries.items()
        if is_within(path, former) and entry is not directory
    }
    if office.random.random() < 0.2:
        office.cli(user, *command, "--dry-run", check=False)
        checks.check_tree(office, everywhere=True)
    result = office.cli(user, *command, check=False)
    sizes = _without_temporary_files(office, checks.sizes(checks.listing(office, area)))
    if _has_recovered(office, result) or _lacks_only_links_in_the_trash(result, then):
        for path, (entry, content, readers) in then.items():
            # A user is not told about entries that are hidden from them.
            if user == ADMIN or (user in readers and entry.private_to <= {user}):
                is_back = path in sizes and sizes[path] == (content and content.size)
                assert is_back, f"rule 5: the rollback succeeded, but {path} is not as it was"
    else:
        assert result.exit_code == 1, "rule 5: an incomplete rollback must exit with 1"
        assert result.stderr, "rule 5: a rollback must name what it cannot bring back"
        is_hindered = moment.events - ({"rename"} if renames and directory is area else set())
        is_hindered = is_hindered or not oracle.keeps[area]
        is_hindered = is_hindered or (user != ADMIN and any(each.private_to - {user} for each in oracle.entries))
        assert is_hindered, "rule 4: the rollback failed, although the history must have everything"
    before = {entry: (entry.content, entry.parent) for entry in oracle.below(area)}
    oracle.adopt(area, sizes, {path: entry for path, (entry, content, _) in then.items() if content is None})
    office.listed.clear()
    oracle.note("obstacle")
    for content, _ in before.values():
        if content and not content.is_live:
            content.undone_by = user
    for content in oracle.contents.values():
        content.payers.add(user)
    # Readers are open for an entry that has moved or returned, or whose restored version was private.
    changed = [entry for entry in oracle.below(area) if before.get(entry) != (entry.content, entry.parent)]
    return {
        each: None
        for entry in changed
        for each in oracle.below(entry)
        if before.get(entry, (None, None))[1] is not entry.parent
        or any(past.private_to for past in entry.content.pasts)
    }


def undo_a_device(office):
    """A new device ruins some files, and others then edit a few. Only the device is rolled back."""
    oracle = office.oracle
    first, user = office.pick_file()
    area = first.area
    files = [each for each in oracle.below(area) if each.content and user in oracle.writers(each)]
    if oracle.keeps[area] != KEEP_ALL or not all(map(oracle.is_tracked, files)):
        raise NotPossible
    key, began = office.http(user, "POST", "/v1/keys", {"label": "laptop"}).json(), office.now()
    laptop = {"Authorization": f"Bearer {key['key']}"}
    note = oracle.add(first.parent, office.new_name(".txt"))
    office.http(None, "PUT", f"/v1/files{note.path}", oracle.write(note, user).data, laptop)
    expected, edited = {}, []
    for file in office.random.sample(files, min(len(files), 3)):
        name, content = file.name, file.content
        office.http(
            None, "PUT", f"{office.pick(['/dav', '/v1/files'])}{file.path}", oracle.write(file, user).data, laptop
        )
        if office.pick([True, False]):
            locked = office.new_name(".txt")
            office.http(None, "PATCH", f"/v1/files{file.path}", {"name": locked}, laptop)
            oracle.move(file, file.parent, locked)
        if office.pick([True, False, False]):
            work.upload(office, office.pick(oracle.writers(file)), file)
            content = file.content
            edited.append(f"{file.parent.path}/{name}")
        expected[file] = name, content
    checks.check_tree(office)
    oracle.learn_names()
    command = ["rollback", area.path, "--key", key["id"], "--to", began, "--trash-new", "--verbose"]
    plan = office.cli(user, *command, "--dry-run", check=False).stdout.splitlines()[:-1]
    checks.check_tree(office, everywhere=True)
    result = office.cli(user, *command, check=False)
    assert _has_recovered(office, result), "rule 4: the history must have everything that the device has changed"
    assert sorted(result.stdout.splitlines()[:-1]) == sorted(plan), "rule 10: the dry run differs"
    kept = [line.split()[1] for line in plan if line.startswith("keep")]
    assert sorted(kept) == sorted(edited), "rule 5: the rollback must name the edits that stay"
    oracle.delete(note)
    for file, (name, content) in expected.items():
        oracle.move(file, file.parent, name)
        if content is not file.content:
            oracle.replace(file, content)
            content.payers.add(user)
    office.listed.clear()


def _purge_and_lift_quota(office, user):
    office.run_purge()
    office.cli(ADMIN, "user", "set", user, "--quota", "none")
    accept_shortage(office)


def accept_shortage(office):
    """Drop the promises that a shortage may break: those for bursts, and for the history of applications."""
    kept_sizes = {item["size"] for item in checks.history(office)}
    office.oracle.accept_thinning(kept_sizes)
    office.oracle.accept_purge(kept_sizes)


def set_a_tiny_quota(office):
    user = office.pick(office.users[:2])
    is_exceeded = office.get(user, "/v1/me/usage").json()["bytes"] > 10
    output = office.cli(ADMIN, "user", "set", user, "--quota", "10B").output
    assert not is_exceeded or "warning" in output.lower(), "rule 4: no warning about a quota below the usage"
    _purge_and_lift_quota(office, user)
    checks.check_history(office, [])


def suffer_ransomware(office):
    """
    Encrypt each file of a directory in a nearly full home, and roll back.

    One round must fit. Further rounds exceed what a quota allows, and the originals must survive them too.
    """
    oracle = office.oracle
    user, home = office.pick(office.homes.items())
    directory = oracle.add(home, office.new_name())
    office.cli(user, "mkdir", directory.path)
    files = [oracle.add(directory, office.new_name(".txt")) for _ in range(4)]
    for file in files:
        work.upload(office, user, file, LARGE)
    checks.check_tree(office)
    oracle.learn_names()
    oracle.remember(office.now())
    quota = office.get(user, "/v1/me/usage").json()["bytes"] + LARGE * 3 // 2
    office.cli(ADMIN, "user", "set", user, "--quota", f"{quota}B")
    rounds = office.pick([1, 5])
    for file in itertools.islice(files, len(files) * rounds):
        new = Entry(directory, office.new_name(".txt"), owner=user)
        answer = office.http(user, "PUT", f"/v1/files{new.path}", oracle.next_content(LARGE).data, check=False)
        if answer.status >= 300:
            assert len(files) >= 8, "rule 4: a write within the quota was refused"
            break
        oracle.entries.append(new)
        oracle.write(new, user, LARGE)
        oracle.learn_names()
        work.remove(office, user, file)
        files.append(new)
    _purge_and_lift_quota(office, user)
    checks.check_history(office, [])
    return roll_back_to(office, user, directory, oracle.moments[-1], renames=False)


def restore_beyond_the_quota(office):
    """Upload, delete and restore repeatedly. The files may reach twice the quota, as the manual states."""
    user, path = office.users[3], f"/{office.group}-{office.new_name()}"
    office.http(ADMIN, "POST", f"/v1/files{path}/", b"")
    office.cli(ADMIN, "grant", path, user, "write")
    usage = office.get(user, "/v1/me/usage").json()
    quota = usage["bytes"] + LARGE
    office.cli(ADMIN, "user", "set", user, "--quota", f"{quota}B")
    # If the history from an earlier step exceeds the new quota, the manual adds that usage instead.
    ceiling = quota + max(quota, usage["bytes"] + usage["history"]["bytes"])
    for number in range(4):
        if office.http(user, "PUT", f"/v1/files{path}/{number}", bytes(LARGE), check=False).status < 300:
            office.http(user, "DELETE", f"/v1/files{path}/{number}")
    for number in range(4):
        office.http(user, "POST", f"/v1/history{path}/{number}", {}, check=False)
    used = office.get(user, "/v1/me/usage").json()["bytes"]
    office.cli(ADMIN, "user", "set", user, "--quota", "none")
    office.cli(ADMIN, "rm", "-r", "--permanent", path)
    assert used <= ceiling, f"rule 10: {user} stores {used} bytes with a quota of {quota}"


def upload_beyond_a_directory_quota(office):
    """Upload a directory whose files each fit into a quota. The parallel requests must not exceed it together."""
    local, path = office.folder / office.new_name(), f"/{office.group}-{office.new_name()}"
    local.mkdir()
    for number in range(6):
        (local / str(number)).write_bytes(bytes(LARGE))
    office.cli(ADMIN, "mkdir", path)
    office.cli(ADMIN, "policy", "set", path, "--quota", f"{LARGE * 3 // 2}B")
    assert office.cli(ADMIN, "put", local, path, check=False).exit_code, "rule 5: put reports no refusal"
    used = office.get(ADMIN, f"/v1/usage{path}").json()["bytes"]
    office.cli(ADMIN, "rm", "-r", "--permanent", path)
    assert used <= LARGE, f"rule 10: {path} has {used} bytes with a quota of {LARGE * 3 // 2}"


def churn_under_a_child_quota(office):
    """One customer uploads and deletes far more than their quota. That must not cost the other one anything."""
    local, top, quota = office.folder / office.new_name(), f"/{office.group}-{office.new_name()}", LARGE * 3 // 2
    local.mkdir()
    for number in range(4):
        (local / str(number)).write_bytes(bytes(LARGE))
    office.cli(ADMIN, "mkdir", top)
    office.cli(ADMIN, "mkdir", f"{top}/dan")  # a limit on an unused directory would apply at once
    office.cli(ADMIN, "policy", "set", top, "--child-quota", f"{quota}B", "--keep", "30d")

    def churn(*customers):
        for customer in customers:
            path = f"{top}/{customer}"
            assert office.cli(ADMIN, "put", local, path, check=False).exit_code, "rule 5: put reports no refusal"
            used = office.get(ADMIN, f"/v1/usage{path}").json()["bytes"]
            assert used == LARGE, f"rule 12: the share of {customer}"
            office.cli(ADMIN, "rm", "-r", path)
        office.run_purge()
        return office.get(ADMIN, f"/v1/usage{top}").json()["history"]["bytes"]

    assert churn("bob", "eve", "eve", "eve") == 4 * LARGE, "rule 4: a new limit must purge nothing for a day"
    office.skip(OVER_A_DAY)
    expected = (2 if office.is_current else 5) * LARGE
    assert churn("eve") == expected, "rules 4 and 12: only protected history may exceed it"
    office.cli(ADMIN, "trash", "restore", f"{top}/bob")
    assert office.get(ADMIN, f"/v1/usage{top}/bob").json()["bytes"] == LARGE, "rule 12: bob has lost his trash"
    office.cli(ADMIN, "rm", "-r", "--permanent", top)
    office.cli(ADMIN, "trash", "empty", top, "--yes")


STEPS = {
    restore_a_version: 2,
    restore_from_the_trash: 2,
    delete_and_restore_a_directory: 1,
    delete_and_restore_a_home: 0.2,
    take_a_version_home: 0.7,
    delete_permanently: 1,
    empty_the_trash: 0.5,
    erase_a_directory: 0.5,
    change_the_policy: 0.7,
    roll_back: 4,
    undo_a_device: 1.5,
    set_a_tiny_quota: 0.4,
    suffer_ransomware: 0.3,
    restore_beyond_the_quota: 0.1,
    upload_beyond_a_directory_quota: 0.1,
    churn_under_a_child_quota: 0.1,
}
