"""The pool that runs a command's transfers."""

import os

import pytest

from callfs.cli.files.failures import Failures
from callfs.cli.files.transfer_pool import MAX_SMALL_BYTES, TransferPool


def test_names_in_messages(capsys: pytest.CaptureFixture[str]) -> None:
    """A file's name can't give commands to the terminal."""
    Failures("put").add(FileNotFoundError(2, "No such file", "a\x1b]0;b\x07"), "c\x1b[2J")
    assert capsys.readouterr().err == "callfs put: c?[2J: a?]0;b?: No such file\n"


def test_a_fault_counts(capsys: pytest.CaptureFixture[str]) -> None:
    """An error that nobody foresaw is told, and the others go on."""
    failures, done = Failures("sync"), []
    with TransferPool(1, failures) as crew:
        crew.submit("a", 0, lambda _: {}["lost"])
        crew.submit("b", 0, lambda _: done.append("b"))
    assert done == ["b"]
    assert failures.status == 1
    assert "callfs sync: a: unexpected error: KeyError('lost')" in capsys.readouterr().err


def test_only_small_transfers_are_pinned_to_a_core():
    """A large transfer can use all permitted cores, even in a thread that was pinned, and so can the caller."""
    permitted, used = os.sched_getaffinity(0), []
    with TransferPool(1, Failures("get")) as pool:
        for size in (1, MAX_SMALL_BYTES + 1, MAX_SMALL_BYTES, 0, 1):
            pool.submit("file", size, lambda _: used.append(os.sched_getaffinity(0)))
    one = used[0]
    assert len(one) == 1
    assert one <= permitted
    assert used == [one, permitted, one, permitted, one]
    assert os.sched_getaffinity(0) == permitted
