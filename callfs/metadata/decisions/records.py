"""The decision for ``WriteRecords``."""

from callfs.errors import BadRequest, Conflict
from callfs.metadata.commands import MAX_RECORD_WRITES, WriteRecords
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.feed import CHANGES
from callfs.metadata.records import MAX_VALUE_BYTES, DropRecords, SetRecord, key_problem, key_range


def write_records(command: WriteRecords, facts: Facts) -> Decision:
    """Decide :class:`WriteRecords`."""
    if len(command.writes) > MAX_RECORD_WRITES:
        raise BadRequest(f"more than {MAX_RECORD_WRITES} records in one command")
    sets = [write for write in command.writes if isinstance(write, SetRecord)]
    if len({write.key for write in sets}) < len(sets):
        raise BadRequest("a command changes the same record twice")
    for write in sets:
        if problem := key_problem(write.key):
            raise BadRequest(problem)
        if write.key.startswith(CHANGES.prefix):
            raise BadRequest("the change feed can only be trimmed")
        if write.new is not None and len(write.new) > MAX_VALUE_BYTES:
            raise BadRequest(f"a record's value is longer than {MAX_VALUE_BYTES} bytes")
    drops: list[DropRecords] = []
    for change in command.writes:
        if isinstance(change, DropRecords):
            drops.append(change)
            continue
        is_dropped = any(drop.start <= change.key < drop.end for drop in drops)
        rows = () if is_dropped else facts.records(*key_range(change.key), 1)
        if (rows[0][1] if rows else None) != change.old:
            raise Conflict("a record was changed concurrently")
    return Decision(None, command.writes)
