"""``callfs sync`` against a model, on seeded random trees."""

import itertools
import os
import random
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from callfs.client import Client
from callfs.client.values import from_microseconds
from tests import tiers
from tests.cli.files.conftest import Run

Model = dict[str, "Model | bytes"]
"""A directory: its files' contents and its subdirectories, by name."""

NAMES = ("a", "A", "a-b", "a0", "\xe9", "e\u0301", "x.tmp")
_times = itertools.count(1_600_000_000, 10)
"""Distinct modification times, because files with the same size and time are assumed to be identical."""


def nfc(name: str) -> str:
    return unicodedata.normalize("NFC", name)


def generate(rng: random.Random, key: Callable[[str], str], depth: int = 2) -> Model:
    """Return a tree in which no two names of a directory have the same key."""
    names = {key(name): name for name in rng.sample(NAMES, rng.randint(0, 2 + 2 * depth))}.values()
    return {
        name: generate(rng, key, depth - 1)
        if depth and rng.random() < 0.5
        else rng.choice([b"", b"1", b"2", b"33"])
        for name in names
    }


class Expectation:
    """The specified result of a sync. ``fails`` is true if an entry cannot be copied."""

    def __init__(self, key: Callable[[str], str], delete: bool, exclude: bool) -> None:
        self.key, self.delete, self.exclude = key, delete, exclude
        self.fails = False

    def is_excluded(self, name: str) -> bool:
        return self.exclude and name.endswith(".tmp")

    def leftover(self, node: Model | bytes) -> Model:
        """Return the part of a deleted entry that is excluded."""
        children = node.items() if isinstance(node, dict) else ()
        kept = {name: child if self.is_excluded(name) else self.leftover(child) for name, child in children}
        return {name: child for name, child in kept.items() if child or self.is_excluded(name)}

    def merge(self, source: Model, target: Model, deletes: bool) -> Model:
        result, unpaired = {}, dict(target)
        for name, node in source.items():
            if self.is_excluded(name):
                continue
            old_name = next((each for each in target if self.key(each) == self.key(name)), name)
            old = unpaired.pop(old_name, None)
            new_name = old_name if nfc(old_name) == nfc(name) else name
            new = (
                self.merge(node, old if isinstance(old, dict) else {}, deletes) if isinstance(node, dict) else node
            )
            if old is not None and type(old) is not type(node):
                is_replaceable = self.delete and not self.leftover(old)
                self.fails |= not is_replaceable
                new = new if is_replaceable and deletes else old
            result[new_name] = new
        for name, node in unpaired.items():
            if not deletes or self.is_excluded(name):
                result[name] = node
            elif self.leftover(node):
                result[name] = self.leftover(node)
        return result


def write_local(path: Path, node: Model | bytes, times: Iterator[int] = _times) -> None:
    if isinstance(node, bytes):
        path.write_bytes(node)
        os.utime(path, (next(times),) * 2)
        return
    path.mkdir()
    for name, child in node.items():
        write_local(path / name, child, times)


def read_local(path: Path) -> Model:
    return {each.name: read_local(each) if each.is_dir() else each.read_bytes() for each in path.iterdir()}


def write_remote(files: Client, path: str, node: Model | bytes, times: Iterator[int] = _times) -> None:
    if isinstance(node, bytes):
        files.write(path, node)
        files.change(path, mtime=from_microseconds(next(times) * 1_000_000))
        return
    files.mkdir(path)
    for name, child in node.items():
        write_remote(files, f"{path}/{name}", child, times)


def read_remote(files: Client, path: str) -> Model:
    return {
        each.name: read_remote(files, each.path) if each.is_directory else files.read(each.path)
        for each in files.list(path)
    }


@pytest.mark.parametrize("target_kind", ["server", "local", pytest.param("exfat", marks=pytest.mark.root)])
def test_against_the_model(
    run: Run, files: Client, folder: Path, home: str, target_kind: str, request: pytest.FixtureRequest
) -> None:
    """The target ends up as the model says, the source is unchanged, and a dry run changes nothing."""
    base = request.getfixturevalue("exfat") if target_kind == "exfat" else folder
    key = (lambda name: nfc(name).lower()) if target_kind == "exfat" else nfc
    upwards = target_kind == "server"
    for seed in range(tiers.sized(12, 200)):
        rng = random.Random(f"{target_kind} {seed}")
        source, target = generate(rng, key) | {"f": b"f"}, generate(rng, key)
        delete, exclude = rng.random() < 0.8, rng.random() < 0.4
        local, remote = base / str(seed), f"{home}/{seed}"
        checksum = seed % 3 == 2
        times = itertools.repeat(next(_times)) if checksum else _times
        if checksum:
            target["f"] = b"g"
        write_local(local, source if upwards else target, times)
        write_remote(files, remote, target if upwards else source, times)
        model = Expectation(key, delete, exclude)
        expected = model.merge(source, target, False)
        if delete and not model.fails:
            expected = model.merge(source, target, True)
        arguments = ["sync", *["--delete"] * delete, *["--exclude=*.tmp"] * exclude, *["--checksum"] * checksum]
        arguments += [str(local), f":{remote}"] if upwards else [f":{remote}", str(local)]
        for options, wanted in ((["--dry-run"], target), ([], expected)):
            ran = run(*arguments, *options, status=None)
            assert bool(ran.returncode) == model.fails, (seed, ran.stderr)
            found = (read_local(local), read_remote(files, remote))
            assert found == ((source, wanted) if upwards else (wanted, source)), seed
