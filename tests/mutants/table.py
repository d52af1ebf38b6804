"""Loads the mutants from the TOML files in this directory."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Mutant:
    """
    A deliberate mistake in one source file. It has either ``test`` or ``redundant``.

    :param file: the path of the file, relative to the repository.
    :param old: a fragment that occurs exactly once in the file.
    :param new: the replacement of that fragment.
    :param test: the node ID, without parameters, of a test that fails with the replacement.
    :param redundant: the reason why the replacement changes no result, so that no test can detect it.
    """

    file: str
    old: str
    new: str
    test: str = ""
    redundant: str = ""

    def __str__(self) -> str:
        return f"{self.file}: {' '.join(self.old.split())}"

    def apply(self, source: str) -> str:
        """Return the source of the file with the mistake."""
        if (count := source.count(self.old)) != 1:
            raise ValueError(f"{self}: the fragment occurs {count} times; update its entry in tests/mutants")
        return source.replace(self.old, self.new)


def load() -> list[Mutant]:
    """Return all mutants."""
    return [
        Mutant(file, **entry)
        for path in sorted(Path(__file__).parent.glob("*.toml"))
        for file, entries in tomllib.loads(path.read_text()).items()
        for entry in entries
    ]
