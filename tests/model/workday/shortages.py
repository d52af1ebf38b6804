"""The steps in which the disk or a quota is really full. They need the default settings, and ``office.disk``."""

from contextlib import contextmanager

from tests.model.workday import checks, recovery
from tests.model.workday.office import ADMIN, ESTABLISHED_SECONDS, KEEP_ALL
from tests.support.caller import write_file
from tests.support.waiting import eventually

DISK_BYTES = 96 << 20
_MIN_FREE_BYTES = 4 << 20
_SIZE = 300_000
_MAX_ROUNDS = 40


def settings(disk):
    return {
        "backend": {"localfs_root_path": str(disk.folder / "root")},
        "server": {"min_free_bytes": _MIN_FREE_BYTES},
    }


@contextmanager
def _full_disk(office, _user):
    office.events.append("the disk is nearly full")
    office.disk.fill(leave_bytes=_MIN_FREE_BYTES + 8 * _SIZE)
    yield "disk_refusal"
    office.disk.free()


@contextmanager
def _full_quota(office, user):
    quota = office.get(user, "/v1/me/usage").json()["bytes"] + 3 * _SIZE
    office.cli(ADMIN, "user", "set", user, "--quota", f"{quota}B")
    yield "quota_refusal"
    office.cli(ADMIN, "user", "set", user, "--quota", "none")


def _new_files(office, count):
    """Return a user, and established files in a new directory of a home or the share."""
    oracle = office.oracle
    area, user = office.pick_entry(lambda entry: entry.parent is None and oracle.keeps[entry] == KEEP_ALL)
    directory = oracle.add(area, office.new_name())
    office.cli(user, "mkdir", directory.path)
    files = [oracle.add(directory, office.new_name(".txt")) for _ in range(count)]
    for file in files:
        assert _try_write(office, user, file, "rest")
    checks.check_tree(office)
    oracle.learn_names()
    oracle.remember(office.now())
    office.skip(ESTABLISHED_SECONDS)
    return user, files


def _try_write(office, user, file, protocol):
    data = office.oracle.next_content(_SIZE).data
    if protocol == "sftp":
        answer = office.sftp(user, write_file, file.path, data, check=False)
    else:
        prefix = "/dav" if protocol == "dav" else "/v1/files"
        answer = office.http(user, "PUT", prefix + file.path, data, check=False)
        assert answer.status < 300 or b"are protected" in answer.body, "rule 4: a refusal must give its reason"
    if answer.status < 300:
        office.oracle.write(file, user, _SIZE)
    return answer.status < 300


def _alarms(office):
    return {each["alarm"] for each in office.get(ADMIN, "/v1/status").json()["findings"]}


def _overwrite_until_refused(office, shortage):
    """Damage files too slowly for a burst. Every version must stay, and a rollback must need no space."""
    user, files = _new_files(office, 3)
    protocol = office.pick(["rest", "dav"])
    with shortage(office, user) as alarm:
        for _ in range(_MAX_ROUNDS):
            if not all(_try_write(office, user, file, protocol) for file in files):
                break
            office.skip(ESTABLISHED_SECONDS)
        else:
            raise AssertionError("rule 10: no write was refused")
        office.skip(office.pick([0, recovery.OVER_A_DAY]))
        office.run_purge()
        recovery.accept_shortage(office)
        old = [each for each in office.oracle.contents.values() if each.file in files and not each.is_live]
        assert all(each.is_promised for each in old), "rule 4: protected history was purged"
        checks.check_history(office, [])
        eventually(lambda: alarm in _alarms(office), what="rule 7: the alarm")
        moment = office.oracle.moments[-1]
        changed = recovery.roll_back_to(office, user, files[0].parent, moment, office.pick([False, True]))
        assert all(file.content is moment.entries[file][1] for file in files), "rule 4: the rollback failed"
    assert _try_write(office, user, files[0], protocol), "rule 7: the advice does not help"
    office.cli(ADMIN, "status", "--acknowledge", alarm, check=False)
    eventually(lambda: alarm not in _alarms(office), what="rule 7: the end of the alarm")
    return changed


def ruin_files_on_a_full_disk(office):
    return _overwrite_until_refused(office, _full_disk)


def ruin_files_under_a_full_quota(office):
    return _overwrite_until_refused(office, _full_quota)


def save_in_a_burst(office):
    """Save one file far more often than there is room for. No save may be refused."""
    user, (file,) = _new_files(office, 1)
    protocol, versions = office.pick(["rest", "dav", "sftp"]), [file.content]
    shortage = office.pick([_full_disk, _full_quota])
    with shortage(office, user):
        if shortage is _full_quota:
            office.skip(recovery.OVER_A_DAY)  # until then, a new quota does not even thin
        for _ in range(_MAX_ROUNDS):
            assert _try_write(office, user, file, protocol), "rule 4: a burst has blocked its user"
            versions.append(file.content)
            office.skip(office.pick([0, 300]))
        office.run_purge()
    recovery.accept_shortage(office)
    assert all(each.is_promised for each in versions[:2]), "rule 4: the start of a burst was purged"
    checks.check_history(office, [])


@contextmanager
def _program(office, user, is_application):
    """
    Yield a new top-level directory, and a function that uploads and deletes files there and returns its history.

    None of its requests may be refused, and the persons must keep their history, of which some is older.
    """
    person, files = _new_files(office, 2)
    for file in files:
        assert _try_write(office, person, file, office.pick(["rest", "dav", "sftp"]))
    top = f"/{office.group}-{office.new_name()}"
    office.cli(ADMIN, "mkdir", top, "--share-with", user)
    send, prefix = (office.s3, top) if is_application else (office.http, f"/v1/files{top}")

    def churn(rounds):
        for _ in range(rounds):
            target = f"{prefix}/{office.new_name()}"
            status = send(user, "PUT", target, bytes(_SIZE), check=False).status
            assert status < 300, "rule 4: history that gives way has blocked a write"
            send(user, "DELETE", target)
        return office.get(ADMIN, f"/v1/usage{top}").json()["history"]["bytes"]

    yield top, churn
    office.cli(ADMIN, "rm", "-r", "--permanent", top)
    office.cli(ADMIN, "trash", "empty", top, "--yes")
    recovery.accept_shortage(office)
    assert all(file.content.follows.is_promised for file in files), "rule 4: a person's history was purged"
    checks.check_history(office, [])


def _churn_on_a_full_disk(office, is_application):
    user = office.users[3]
    with _program(office, user, is_application) as (top, churn):
        if not is_application:
            office.cli(ADMIN, "policy", "set", top, "--purgeable")
        with _full_disk(office, user) as alarm:
            assert churn(_MAX_ROUNDS // 2) < _MAX_ROUNDS // 2 * _SIZE, "the disk was not full"
            office.run_purge()
            assert alarm not in _alarms(office), "rule 7: an alarm, although nothing was refused"


def churn_as_an_application(office):
    _churn_on_a_full_disk(office, is_application=True)


def churn_in_a_purgeable_directory(office):
    _churn_on_a_full_disk(office, is_application=False)


def lower_the_quota_of_an_application(office):
    """Its history must stay for a day, and then give way. A file that its user deleted in person must stay."""
    user = office.users[3]
    with _program(office, user, is_application=True) as (top, churn):
        office.http(user, "PUT", f"/v1/files{top}/own", bytes(_SIZE))
        office.http(user, "DELETE", f"/v1/files{top}/own")
        churn(4)
        quota = office.get(user, "/v1/me/usage").json()["bytes"] + 2 * _SIZE
        office.cli(ADMIN, "user", "set", user, "--quota", f"{quota}B")
        office.run_purge()
        assert churn(5) == 10 * _SIZE, "rule 4: a lower quota must purge nothing for a day"
        office.skip(recovery.OVER_A_DAY)
        office.run_purge()
        assert churn(5) < 10 * _SIZE, "rule 12: the quota does not limit the history"
        office.cli(ADMIN, "user", "set", user, "--quota", "none")
        office.cli(user, "trash", "restore", f"{top}/own")


STEPS = (
    ruin_files_on_a_full_disk,
    ruin_files_under_a_full_quota,
    save_in_a_burst,
    churn_as_an_application,
    churn_in_a_purgeable_directory,
    lower_the_quota_of_an_application,
    recovery.churn_under_a_child_quota,
)
