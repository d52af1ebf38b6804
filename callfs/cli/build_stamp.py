"""
Reads the stamp that identifies a build, and orders the builds of one version.

``debian/copy-source`` writes it into the package as ``NAME=value`` lines. The source archive, the wheels, the
Debian package and the self-contained file have it. It is missing if pip or Docker builds directly from a checkout.
"""

from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import callfs


@dataclass(frozen=True)
class Build:
    """
    The source that a program was built from.

    :param revision: the Git commit, if it is known.
    :param is_modified: whether the program or its locked libraries differ from that commit.
    :param source_time: the time of the commit, or of the last modification. It orders builds. The time of the build
        would not, because a new build of old source has the old libraries.
    """

    revision: str | None
    is_modified: bool
    source_time: datetime

    def __str__(self) -> str:
        name = self.revision[:12] if self.revision else "unknown revision"
        return f"{name}{' with changes' if self.is_modified else ''} of {self.source_time:%Y-%m-%d %H:%M:%S} UTC"


def read_build(package: Path = Path(callfs.__file__).parent) -> Build | None:
    """Return the build of the ``callfs`` package in a directory, or ``None`` if it has no readable stamp."""
    try:
        fields = dict(line.split("=", 1) for line in (package / "build.txt").read_text().splitlines())
        time = datetime.fromtimestamp(int(fields["time"]), UTC)
        return Build(fields["revision"] or None, fields["modified"] == "yes", time)
    except OSError, ValueError, KeyError, OverflowError:
        return None
