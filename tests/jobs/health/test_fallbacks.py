"""The fallbacks that a real sandbox cannot provoke. ``acceptance/test_service_sandbox.py`` has the others."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from callfs.config.schema import BackendConfig, Config, LimitsConfig, ThumbnailsConfig
from callfs.jobs.health import fallbacks
from callfs.jobs.health.fallbacks import check_fallbacks
from callfs.storage.erasure import isal
from callfs.storage.finding_codes import Code
from callfs.storage.findings import Verdict, verdict_of
from tests.support.advice import follows_advice

CONFIG = Config(backend=BackendConfig(localfs_root_path=Path("/data")))
PROBE, LOAD = fallbacks._probe, isal.load


@pytest.fixture(autouse=True)
def _healthy_system(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    monkeypatch.setattr(fallbacks, "_probe", lambda *_: {})
    monkeypatch.setattr(fallbacks, "_CONTAINER", tmp_path / "container")
    monkeypatch.setattr("os.getppid", lambda: 2)
    LOAD.cache_clear()
    yield
    LOAD.cache_clear()
    PROBE.cache_clear()


@follows_advice("callfs.jobs.health.fallbacks", "upgrade to Linux 5.12")
def test_an_old_kernel_is_only_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    version = (4, 18)
    monkeypatch.setattr(fallbacks, "_kernel_version", lambda: version)
    monkeypatch.setattr(fallbacks, "_probe", lambda *_: {"openat2": "ENOSYS"} if version < (5, 12) else {})
    (found,) = check_fallbacks(CONFIG)
    assert "upgrade to Linux 5.12" in found.next_step
    assert (verdict_of([found]), found.needs_action) == (Verdict.SAFE, False)
    version = (5, 12)
    assert check_fallbacks(CONFIG) == []


def test_only_what_the_node_uses_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fallbacks, "_probe", lambda *names: dict.fromkeys(names, "EPERM"))
    found = check_fallbacks(
        Config(backend=BackendConfig(localfs_root_path=None), thumbnails=ThumbnailsConfig(enabled=False))
    )
    assert [each.subject.name for each in found] == ["mincore"]


def test_a_probe_that_cannot_start_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fallbacks, "_probe", PROBE)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", "/nowhere")
        assert [each.code for each in check_fallbacks(CONFIG)] == [Code.NOT_CHECKED]
    assert Code.NOT_CHECKED not in [each.code for each in check_fallbacks(CONFIG)]


@follows_advice("callfs.jobs.health.fallbacks", "set limits.memory")
def test_lxc_without_lxcfs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(fallbacks, "file_system_type", lambda _: "proc")
    monkeypatch.setattr(fallbacks, "has_cgroup_limit", lambda: False)
    assert check_fallbacks(CONFIG) == []
    (tmp_path / "container").write_text("lxc\n")
    assert "set limits.memory" in check_fallbacks(CONFIG)[0].next_step
    assert check_fallbacks(Config(limits=LimitsConfig(memory=1 << 30))) == []
    monkeypatch.setattr(fallbacks, "has_cgroup_limit", lambda: True)
    assert check_fallbacks(CONFIG) == []


@follows_advice("callfs.jobs.health.fallbacks", "install ISA-L")
@pytest.mark.tools
def test_isal_is_missed_only_once_it_is_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(isal, "LIBRARY", "libmissing.so")
        assert check_fallbacks(CONFIG) == []
        isal.load()
        assert "install ISA-L" in check_fallbacks(CONFIG)[0].next_step
    isal.load.cache_clear()  # the restart
    isal.load()
    assert check_fallbacks(CONFIG) == []
