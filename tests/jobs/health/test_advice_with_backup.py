"""A recent backup ends the advice to make one, and no other advice."""

from callfs.jobs.health import redundancy


def test_the_advice_about_zones_remains(monkeypatch):
    monkeypatch.setattr(redundancy, "disk_count", lambda _: 2)
    status = {"zones": 1, "raft": None}
    found = [*redundancy.check_topology(status), redundancy.check_metadata(status, "sqlite")]
    steps = [each.next_step for each in redundancy.with_backup(found)]
    assert steps == ["give the nodes different values of instance_discovery.zone", ""]
