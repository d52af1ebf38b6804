"""``callfs find`` and ``callfs tag``, and the client methods behind them."""

import json
from datetime import UTC, datetime

import pytest

from callfs.client import resumed_uploads


def test_find_and_tag(run, files, home):
    files.write(f"{home}/old.txt", b"x")
    files.write(f"{home}/sub/new & ü.txt", bytes(1024), tags={"ü": "a&b=c"}, metadata={"Row": "7"})
    files.change(f"{home}/old.txt", mtime=datetime(2020, 1, 1, tzinfo=UTC))

    def found(*arguments):
        return [line.rpartition("/")[2][:3] for line in run("find", home, *arguments).stdout.splitlines()]

    assert found("-type", "f", "-name", "*.TXT") == ["old", "new"]
    assert (
        found("--min-size", "1k") == found("--tag", "ü=a&b=c") == found("--type", "f", "--newer", "1h") == ["new"]
    )
    assert (found("--name", "* U.txt"), found("--name", "* U.txt", "--ignore-accents")) == ([], ["new"])
    assert found("--words", "U NEW") == found("--query", 'sub "NEW & U"') == ["new"]
    assert "at least one word" in run("find", home, "--words", " ", status=1).stderr
    assert "--name" in run("find", home, "--ignore-accents", status=2).stderr
    assert found("--max-size", "1kB") == found("--older", "2021-01-01") == ["old"]
    run("tag", "-r", home, "--set", "seen", "--remove", "ü")
    assert found("--tag", "seen") == ["old", "new"]
    item = json.loads(run("find", home, "--min-size", "2", "--json").stdout)
    assert (item["tags"], item["metadata"]) == ({"seen": ""}, {"row": "7"})
    assert run("tag", f"{home}/old.txt").stdout == f"{home}/old.txt: seen\n"
    assert "use -r" in run("tag", home, "--set", "a", status=1).stderr
    assert "--set a=b" in run("tag", f"{home}/old.txt", "a=b", status=2).stderr
    for option, value in (
        ("--min-size", "big"),
        ("--newer", "yesterday"),
        ("--older", "999999999w"),
        ("--tag", "a,b"),
    ):
        run("find", home, option, value, status=2)


@pytest.mark.parametrize("private", [False, True])
def test_resumable_uploads_store_attributes(files, home, folder, monkeypatch, private):
    monkeypatch.setattr(resumed_uploads, "MIN_RESUMABLE_BYTES", 1)
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder))
    (folder / "f").write_bytes(bytes(100_000))
    files.upload(folder / "f", f"{home}/f", tags={"a": ""}, metadata={"b": "c"}, private=private)
    entry = files.stat(f"{home}/f")
    assert (entry.tags, entry.metadata, entry.is_private) == ({"a": ""}, {"b": "c"}, private)
