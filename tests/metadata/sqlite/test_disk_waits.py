"""The decision whether a short query may run on the reactor thread."""

import os
from contextlib import closing
from types import SimpleNamespace

from callfs.metadata.sqlite import disk_waits, residency
from callfs.metadata.sqlite.disk_waits import DiskWaits
from callfs.metadata.sqlite.residency import MappedFile
from callfs.runtime.block_devices import is_on_hard_disk


def handoffs(waits, start, seconds, per_second):
    """Return how many evenly spaced queries go to a thread."""
    count = 0
    for number in range(int(seconds * per_second)):
        if waits.are_likely(now := start + number / per_second):
            waits.note_handoff(now)
            count += 1
    return count


def test_a_hard_disk_is_never_read_on_the_reactor():
    assert handoffs(DiskWaits(True, 0), 0, 10, 1000) == 10_000


def test_few_queries_go_to_a_thread_and_many_do_not():
    waits = DiskWaits(False, 0)
    assert handoffs(waits, 0, 30, 10) == 0
    assert handoffs(waits, 30, 600, 10) == 6000
    assert handoffs(waits, 630, 0.1, 4000) == 400  # the first requests after idle time
    assert handoffs(waits, 631, 20, 4000) < 0.02 * 20 * 4000


def test_a_batch_needs_a_busy_disk_or_a_database_in_memory():
    def unexpected():
        raise AssertionError

    assert not DiskWaits(True, 0).admit_batch(0, 1, unexpected)
    waits = DiskWaits(False, 0)
    assert waits.admit_batch(29, 1, unexpected)
    assert not waits.admit_batch(100, 1, lambda: False)
    assert waits.admit_batch(100, 1, lambda: True)
    assert not waits.admit_batch(100, 1, lambda: False)  # the proof is not remembered
    assert handoffs(waits, 100, 0.2, 4000) > 490
    assert all(waits.admit_batch(100.2 + number / 100, 32, lambda: number == 0) for number in range(1000))  # noqa: B023
    assert not waits.admit_batch(110.4, 32, lambda: False)


def test_single_lookups_leave_the_allowance_to_the_threads():
    waits, declined = DiskWaits(False, -100), 0
    for now in (number / 100 for number in range(2000)):
        if not waits.admit_batch(now, 1, lambda: False):
            waits.note_handoff(now)
            declined += 1
    assert 1495 <= declined <= 1505


def test_a_brief_wait_starts_brief_distrust(monkeypatch):
    monkeypatch.setattr(disk_waits, "_has_read_from_disk", lambda: True)
    waits = DiskWaits(False, 0, iter((1.01, 5.01)).__next__)
    waits.run(1, lambda _: None, None, ())
    assert (waits.are_likely(3), waits.are_likely(4)) == (True, False)
    waits.run(5, lambda _: None, None, (), count=32)
    assert not waits.are_likely(5.02)


def test_a_file_is_resident_only_if_all_its_pages_are(tmp_path):
    path = tmp_path / "file"
    assert not MappedFile(path).is_resident()
    path.write_bytes(b"x" * 10_000)
    with closing(MappedFile(path)) as mapped:
        assert mapped.is_resident()
        os.truncate(path, 20_000)
        assert not mapped.is_resident()
        path.write_bytes(b"x" * 20_000)
        assert mapped.is_resident()
        os.truncate(path, residency.MAX_BYTES + 1)
        assert not mapped.is_resident()
        path.unlink()
        assert not mapped.is_resident()
        path.write_bytes(b"")
        assert not mapped.is_resident()


def test_a_stalled_query_starts_a_minute_of_distrust():
    waits = DiskWaits(False, 0, iter((1.001, 3)).__next__)
    waits.run(1, lambda _: None, None, ())
    assert not waits.are_likely(2)
    waits.run(2, lambda _: None, None, ())
    assert handoffs(waits, 3, 60, 1000) == 60_000
    assert handoffs(waits, 64, 10, 1000) < 1100


def test_a_slow_query_starts_distrust_only_if_it_has_read_from_the_disk(monkeypatch):
    usage, waits = SimpleNamespace(ru_inblock=800), DiskWaits(False, 0, iter((1.01, 2.01, 3.01)).__next__)
    monkeypatch.setattr(disk_waits, "resource", SimpleNamespace(getrusage=lambda _: usage, RUSAGE_THREAD=None))
    monkeypatch.setattr(disk_waits, "_blocks_read", disk_waits._BlocksRead())

    def read(_, blocks):
        usage.ru_inblock += blocks

    for started, blocks in ((1, 0), (2, 0), (3, 8)):
        usage.ru_inblock += 8  # the thread reads something else between queries
        waits.run(started, read, None, (blocks,))
        assert waits.are_likely(started + 0.5) == bool(blocks)


def test_virtual_disks_do_not_count_as_rotating(tmp_path):
    disks = {"sda": ("1", "ATA"), "sdb": ("0", "ATA"), "sdc": ("1", "QEMU  "), "vda": ("1", ""), "dm-0": ("1", "")}
    for name, (rotates, vendor) in disks.items():
        for file, text in (("queue/rotational", rotates), ("device/vendor", vendor)):
            (path := tmp_path / "sys/block" / name / file).parent.mkdir(parents=True)
            path.write_text(f"{text}\n")
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/mountinfo").write_text("1 0 8:0 / / rw - ext4 /dev/disk rw\n")
    for directory in ("sys/dev/block", "sys/block/dm-0/slaves"):
        (tmp_path / directory).mkdir(parents=True)

    def is_hard(link, name):
        (tmp_path / link).unlink(missing_ok=True)
        (tmp_path / link).symlink_to(tmp_path / "sys/block" / name)
        return is_on_hard_disk(tmp_path, tmp_path)

    assert [is_hard("sys/dev/block/8:0", name) for name in disks] == [True, False, False, False, True]
    assert [is_hard("sys/block/dm-0/slaves/lower", name) for name in ("sda", "vda")] == [True, False]
