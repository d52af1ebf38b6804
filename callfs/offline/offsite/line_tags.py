"""The tags that hold a snapshot's line and position. Each is short, because restic lists them in a table."""

from collections.abc import Iterable, Iterator

from callfs.fs.changes.position import Epoch, Point, Position
from callfs.offline.generation import Line

_FORCED, _DIVERGED = "forced", "diverged"


def tags_of(line: Line, position: Position) -> Iterator[str]:
    """Yield the tags."""
    yield f"line={line.serial}.{line.number}.{line.changed}.{line.takeover}"
    yield from (f"inherits={number}.{serial}" for number, serial in line.inherits)
    yield from (f"spared={at}" for at in line.spared)
    yield from (f"passed={checksum}" for checksum in line.passed)
    if line.is_forced:
        yield _FORCED
    if line.is_diverged:
        yield _DIVERGED
    yield from (f"epoch={_text(each)}" for each in position.epochs)
    yield f"checksum={position.checksum}"
    if (change := position.change) is not None:
        yield f"change={_text(change.epoch)}"
        yield f"change-entry={change.checksum}.{change.at}"
    if position.rewind:
        yield f"rewind={position.rewind}"


def parse(tags: Iterable[str]) -> tuple[Line | None, Position]:
    """
    Return the line and the position in some tags.

    :raises ValueError: a tag is malformed.
    """
    values: dict[str, list[str]] = {}
    for name, _, value in (tag.partition("=") for tag in tags):
        values.setdefault(name, []).append(value)

    def single(name: str) -> str:
        return values.get(name, [""])[0]

    if "line" not in values:
        return None, Position()
    serial, number, changed, takeover = map(int, single("line").split("."))
    pairs = (each.split(".") for each in values.get("inherits", ()))
    line = Line(
        serial,
        number,
        changed,
        takeover,
        is_forced=_FORCED in values,
        is_diverged=_DIVERGED in values,
        inherits=tuple(sorted((int(other), int(last)) for other, last in pairs)),
        spared=tuple(sorted(map(int, values.get("spared", ())))),
        passed=tuple(sorted(values.get("passed", ()))),
    )
    change = None
    if "change" in values:
        checksum, at = single("change-entry").split(".")
        change = Point(_epoch(single("change")), checksum, int(at))
    epochs = tuple(sorted(map(_epoch, values.get("epoch", ()))))
    return line, Position(epochs, single("checksum"), change, single("rewind"))


def _text(epoch: Epoch) -> str:
    return ".".join(map(str, epoch))


def _epoch(text: str) -> Epoch:
    number, token, end = text.split(".")
    return Epoch(int(number), token, int(end))
