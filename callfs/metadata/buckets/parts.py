"""The ``:parts`` attribute: the part sizes of an object that was uploaded in parts, such as ``8388608*12,100``."""

from collections.abc import Sequence
from itertools import groupby

from callfs.metadata.system_attributes import PARTS
from callfs.model import Inode

_MAX_LENGTH = 1024


def encode_part_sizes(sizes: Sequence[int]) -> str:
    """Return the text of the attribute. If the sizes are too irregular to fit, it describes a single part."""
    runs = ((size, len(list(run))) for size, run in groupby(sizes))
    text = ",".join(str(size) if count == 1 else f"{size}*{count}" for size, count in runs)
    return text if len(text) <= _MAX_LENGTH else str(sum(sizes))


def part_sizes(inode: Inode) -> list[int] | None:
    """Return the sizes of a file's parts, or ``None`` if it was not uploaded in parts."""
    text = inode.headers.get(PARTS) if inode.headers else None
    if text is None:
        return None
    runs = (run.partition("*") for run in text.split(","))
    return [int(size) for size, _, count in runs for _ in range(int(count or 1))]
