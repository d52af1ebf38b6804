"""The end of a conversion survives a power failure."""

from types import SimpleNamespace

from callfs.cli.cluster.node_files import conversion_record
from callfs.cli.cluster_init import conversion
from tests.support.disk_calls import DiskCalls


def test_the_old_database_is_retired_before_a_conversion_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(conversion.backups, "cover_cluster", lambda: None)  # it would change this machine's units
    (database := tmp_path / "db").touch()
    (record := conversion_record(path := tmp_path / "config.yaml")).touch()
    with DiskCalls(tmp_path) as calls:
        conversion._finish(SimpleNamespace(metadata_store=SimpleNamespace(sqlite_path=database)), path, False)
    assert calls.seen == [("rename", "db.single-node"), ("fsync", "."), ("unlink", record.name)]
