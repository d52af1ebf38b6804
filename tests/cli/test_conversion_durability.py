"""Each step of a conversion survives a power failure."""

from contextlib import nullcontext
from types import SimpleNamespace

from callfs.cli.cluster_init import conversion
from callfs.jobs.health.conversion import check_conversion, conversion_record
from tests.support.disk_calls import DiskCalls

DURABLE = ["fsync", "rename", "fsync"]


def kinds(calls):
    return [each.kind for each in calls.of("fsync", "rename")]


def test_the_old_database_is_retired_before_a_conversion_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(conversion.backups, "cover_cluster", lambda: None)  # it would change this machine's units
    (database := tmp_path / "db").touch()
    (record := conversion_record(path := tmp_path / "config.yaml")).touch()
    with DiskCalls(tmp_path) as calls:
        conversion._finish(SimpleNamespace(metadata_store=SimpleNamespace(sqlite_path=database)), path, False)
    assert calls.seen == [("rename", "db.single-node"), ("fsync", "."), ("unlink", record.name)]


def test_the_record_and_the_configuration_are_durable_before_the_next_step(tmp_path, monkeypatch):
    (path := tmp_path / "config.yaml").touch()
    step = object.__new__(conversion._Conversion)
    step._server = SimpleNamespace(config_file=path, config=None, service=SimpleNamespace(is_running=True))
    step._config, step._record, step._content = (
        SimpleNamespace(advertise_url="url"),
        conversion_record(path),
        b"new",
    )
    step._discard = step._prepare = lambda: None
    before = []
    for name in ("systemctl", "_start_service"):
        monkeypatch.setattr(conversion, name, lambda *_: before.append(kinds(calls)))
    monkeypatch.setattr(conversion, "locked_data_directory", nullcontext)
    monkeypatch.setattr(conversion, "_SIGNALS", ())
    with DiskCalls(tmp_path) as calls:
        step.run(backs_up=False)
    assert before == [DURABLE, 2 * DURABLE]


def test_the_scope_of_the_backup_is_durable(tmp_path, monkeypatch):
    monkeypatch.setattr(conversion.backups, "_DROP_IN", tmp_path / "cluster.conf")
    monkeypatch.setattr(conversion.backups, "require_current_unit", lambda: None)
    monkeypatch.setattr(conversion.backups.systemd, "systemctl", lambda *_: None)
    with DiskCalls(tmp_path) as calls:
        conversion.backups.cover_cluster()
    assert kinds(calls) == DURABLE


def test_only_a_conversion_that_has_stopped_is_a_finding(tmp_path):
    path = tmp_path / "config.yaml"
    assert check_conversion(path) == []
    with conversion._locked(tmp_path):
        conversion_record(path).touch()
        assert check_conversion(path) == []
    assert [each.needs_action for each in check_conversion(path)] == [True]
