"""Commands and answers as bytes, as the nodes of a cluster read them from one another."""

import hashlib
import inspect
from typing import Any

import msgspec
import pytest

from callfs import errors
from callfs.errors import CallFSError, Conflict, InternalError, MetadataUnavailable
from callfs.metadata.commands import (
    Command,
)
from callfs.metadata.raft.codec import (
    COMMAND_TYPES,
    UnknownCommand,
    decode_command,
    decode_outcome,
    encode_command,
    encode_error,
)
from tests.support.commands import Commands

WIRE_FORMAT = "fb9b0620a022097fa0423fbb9c0b20d3d241b4b07a4519620b44719033743ea4"
"""
Of all kinds and their fields. A change needs a new format, and perhaps a conversion in
``callfs/migrations/raft/commands.py``; see "Change the format" in ``docs/extending.rst``. Then update this digest.
"""

REFUSALS = [
    kind
    for kind in vars(errors).values()
    if inspect.isclass(kind)
    and issubclass(kind, CallFSError)
    and kind not in (errors.MethodNotAllowed, errors.RangeNotSatisfiable)
    and "code" in vars(kind)
    and kind is not CallFSError
]


_WORDS = ("description", "title")


def wire_format() -> str:
    """A digest of what all commands consist of, without the names of classes, which don't go over the wire."""
    schemas, types = msgspec.json.schema_components(COMMAND_TYPES)
    mentioned: dict[str, int] = {}

    def described(schema: Any) -> Any:
        if isinstance(schema, dict):
            if "prefixItems" in schema and all("default" in each for each in schema["prefixItems"]):
                # msgspec 0.19 reports a minimum of 1 here, although it too decodes an empty array.
                schema = {**schema, "minItems": 0}
            return {name: described(value) for name, value in schema.items() if name not in _WORDS}
        if isinstance(schema, (list, tuple)):
            # The position of null among the members of a union depends on the version of msgspec.
            return [described(each) for each in sorted(schema, key=lambda each: each == {"type": "null"})]
        is_reference = isinstance(schema, str) and schema.startswith("#/$defs/")
        return mentioned.setdefault(schema.rpartition("/")[2], len(mentioned)) if is_reference else schema

    whole = [described(schemas)]
    while len(whole) <= len(mentioned):
        whole.append(described(types[list(mentioned)[len(whole) - 1]]))
    return hashlib.sha256(msgspec.json.encode(whole, order="deterministic")).hexdigest()


def test_wire_format() -> None:
    """No kind of command changes under the nodes that read it."""
    assert wire_format() == WIRE_FORMAT


def test_command() -> None:
    """A command is the same after its way through the log."""
    command = Commands().create("/f")
    assert decode_command(encode_command(command)) == command


@pytest.mark.parametrize(
    "data", [b"", b"\xc1", b"\x80", b"\x81\xa7command\xa3fly", encode_command(Commands().put("/"))[:-1]]
)
def test_unknown_command(data: bytes) -> None:
    """What isn't a command is recognised as such."""
    with pytest.raises(UnknownCommand):
        decode_command(data)


def test_no_command() -> None:
    """What isn't for the log, where it would stop every node, doesn't get there."""

    class Newer(Command[None], frozen=True, kw_only=True):
        pass

    with pytest.raises(UnknownCommand):
        encode_command(Newer(at=1))


def test_unknown_field() -> None:
    """A command with a field that this version doesn't know isn't taken for one without it."""
    fields = msgspec.msgpack.decode(encode_command(Commands().create("/f")))
    with pytest.raises(UnknownCommand):
        decode_command(msgspec.msgpack.encode({**fields, "newer": 1}))


@pytest.mark.parametrize("kind", REFUSALS)
def test_refusal(kind: type[CallFSError]) -> None:
    """A refusal is the same error on whichever node it is read."""
    again = refusal(kind("as it is", existing_path="/f", count=3))
    assert (type(again), again.message, again.details) == (kind, "as it is", {"existing_path": "/f", "count": 3})


def test_retry() -> None:
    """So is how long to wait before the next attempt."""
    again = refusal(MetadataUnavailable("later", 60))
    assert isinstance(again, MetadataUnavailable)
    assert again.retry_after_seconds == 60


def test_unknown_refusal() -> None:
    """An error that this version doesn't know is a fault of the daemon to whoever asked."""

    class OnNewerTerm(CallFSError):
        code = "NEWER"

    assert type(refusal(OnNewerTerm("what"))) is InternalError
    assert type(refusal(errors.RangeNotSatisfiable("what", 3))) is InternalError


@pytest.mark.parametrize("detail", [object(), 2**70, "\ud800"])
def test_details_that_cannot_be_carried(detail: Any) -> None:
    """An error goes without details rather than stopping the log."""
    again = refusal(Conflict("taken", what=detail))
    assert (type(again), again.details) == (Conflict, {})


def refusal(error: CallFSError) -> CallFSError:
    """The error after its way through the log."""
    command: Command[Any] = Commands().create("/f")
    with pytest.raises(CallFSError) as caught:
        decode_outcome(command, encode_error(error))
    return caught.value
