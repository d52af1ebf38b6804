"""Commands and answers as bytes, as the nodes of a cluster read them from one another, whatever their version."""

import hashlib
import inspect
from typing import Any

import msgspec
import pytest

from callfs import errors
from callfs.errors import CallFSError, Conflict, InternalError, MetadataUnavailable
from callfs.metadata.commands import (
    Activate,
    ClaimLink,
    Command,
    ImportRecords,
    MarkDraining,
    NoteCopy,
    QueueRepair,
    SetDirectory,
    SettleClaim,
    TakeApart,
    WriteRecords,
)
from callfs.metadata.decisions.instances import DRAINING
from callfs.metadata.export_format import InodeRecord, LinkRecord, ReplicationRecord, TableRecord
from callfs.metadata.features import Feature
from callfs.metadata.raft.codec import (
    COMMAND_TYPES,
    UnknownCommand,
    decode_command,
    decode_outcome,
    encode_command,
    encode_error,
)
from callfs.model import (
    ROOT_INODE,
    Claim,
    DamagedShards,
    Delivery,
    Link,
    LinkTerms,
    Preconditions,
    Principal,
    Replication,
    ReplicationTask,
)
from tests.support.commands import Commands

WIRE_FORMAT = "5823776e9b5153801c01e8d3215225bfa001fb344b728feee51c651d16f74eb4"
"""
Of all kinds and their fields. When it changes, commands in the logs of older nodes mean something else, or can't be
read. A new command declares ``since``. A new field is omitted while it is unused, and is otherwise reported by
``required_feature``. Then update this digest.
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
    assert command.required_feature() == 1


def fields_of(command: Command[Any]) -> dict[str, Any]:
    """What a command consists of in the log."""
    fields: dict[str, Any] = msgspec.msgpack.decode(encode_command(command))
    return fields


def test_headers_and_inline_content_need_format_2() -> None:
    """What nodes of version 1 don't know isn't sent to them: further headers, small files, repairs."""
    make, inode = Commands(), msgspec.structs.replace(ROOT_INODE, headers={"a": "b"})
    small = msgspec.structs.replace(ROOT_INODE, blob=make.small(b"x")["blob"])
    repair = Replication("1", "1", ReplicationTask(DamagedShards(("2",)), "node-1"), 1, 1)
    newer: list[Command[Any]] = [
        TakeApart(at=1, garbage_not_before_at=1),
        QueueRepair(at=1, inode_id="1", blob_id="1", damaged=(), by="node-1"),
        ImportRecords(at=1, import_id="1", records=(ReplicationRecord(replication=repair),)),
        make.create("/f", headers={}),
        make.put("/f", headers={}),
        make.create("/f", **make.small(b"")),
        make.put("/f", **make.small(b"")),
        make.change("/f", headers={"a": ""}),
        *(ImportRecords(at=1, import_id="1", records=(InodeRecord(inode=each),)) for each in (inode, small)),
    ]
    assert [command.required_feature() for command in newer] == [5] * len(newer)
    older = [make.create("/f"), make.put("/f"), make.change("/f", mode=1), make.remove("/f", recursive=True)]
    assert [command.required_feature() for command in older] == [1] * len(older)


def test_link_terms_need_format_2() -> None:
    """Terms of links, and the claims of their uses; a plain link is still of version 1."""
    make = Commands()
    plain, more = make.issue_link(ROOT_INODE), make.issue_link(ROOT_INODE, more=LinkTerms(max_uses=2))
    link = Link(token_hash=b"", inode_id="1", created_by="", created_at=1, expires_at=1)
    claimed = link.with_terms(LinkTerms(claims=(Claim("1", "node-1", 1),)))
    records = [ImportRecords(at=1, import_id="1", records=(LinkRecord(link=each),)) for each in (link, claimed)]
    settled = SettleClaim(at=1, token_hash=b"", claim_id="1", used=True)
    assert [command.required_feature() for command in (plain, records[0])] == [1, 1]
    assert [command.required_feature() for command in (more, records[1], settled)] == [5, 5, 5]
    assert "more" not in fields_of(plain)


def test_byte_counts_of_links_need_format_3() -> None:
    def commands(**fields: Any) -> list[Command[Any]]:
        claim = ClaimLink(at=1, token_hash=b"", claim=Claim("1", "node-1", 1, **fields))
        return [claim, SettleClaim(at=1, token_hash=b"", claim_id="1", used=True, **fields)]

    assert [(each.required_feature(), b"delivery" in encode_command(each)) for each in commands()] == [
        (5, False)
    ] * 2
    assert [each.required_feature() for each in commands(delivery=Delivery(1, 1, True))] == [6, 6]


def test_the_condition_to_be_readable_needs_format_6() -> None:
    for command in (Commands().remove("/f"), Commands().move("/f", "/g")):
        assert b"if_readable" not in encode_command(command)
        assert (
            msgspec.structs.replace(command, preconditions=Preconditions(if_readable=True)).required_feature() == 9
        )


def test_copy_leases_and_modes_need_format_2() -> None:
    """Notes on copies under way, and new files with a mode."""
    make = Commands()
    newer = [NoteCopy(at=1, inode_id="1", ends_at=1), make.create("/f", mode=0o600), make.put("/f", mode=0)]
    assert [command.required_feature() for command in newer] == [5, 5, 5]


def test_drain_marks_need_format_2() -> None:
    """Marks of nodes that are drained, imported ones included: older nodes wouldn't take them away again."""
    root = msgspec.structs.replace(ROOT_INODE, headers={DRAINING: '["node-1"]'})
    imported = ImportRecords(at=1, import_id="1", records=(InodeRecord(inode=root),))
    marked = MarkDraining(at=1, instance_id="node-1", draining=True)
    assert [command.required_feature() for command in (marked, imported)] == [5, 5]


def test_what_is_of_version_6():
    make = Commands()
    tagged = InodeRecord(inode=msgspec.structs.replace(ROOT_INODE, headers={":tag:a": "{}"}))
    newer = [
        Activate(at=0),
        WriteRecords(at=1, lock="a", writes=()),
        make.put("/f", mtime=0),
        make.create("/f", succeeds="1"),
        make.put("/f", preconditions=Preconditions(inside="1")),
        make.put("/f", headers={":tag:a": "{}"}),
        make.move("/f", "/g", succeeds="1"),
        make.change("/f", headers={":tag:a": ""}),
        *(
            ImportRecords(at=1, import_id="1", records=(each,))
            for each in (tagged, TableRecord(key="a/", value=b""))
        ),
    ]
    assert [command.required_feature() for command in newer] == [6] * len(newer)
    assert fields_of(make.put("/f")).keys().isdisjoint({"mtime", "succeeds"})
    assert "succeeds" not in fields_of(make.move("/f", "/g"))


def test_the_directory_of_a_move_needs_format_4():
    assert Commands().move("/f", "/d/f", destination_inside="1").required_feature() == 7
    assert "destination_inside" not in fields_of(Commands().move("/f", "/d/f"))


def test_a_child_quota_needs_format_7():
    command = SetDirectory(at=1, principal=Principal("root"), path="/", quota={"files": 1})
    assert "child_quota" not in fields_of(command)
    assert msgspec.structs.replace(command, child_quota={"files": None}).required_feature() == Feature.FORMAT_7


def test_a_delivery_needs_format_5():
    make, stamped = Commands(), Preconditions(delivery="stamp")
    for command in (make.put("/f"), make.move("/f", "/g"), make.remove("/f")):
        assert msgspec.structs.replace(command, preconditions=stamped).required_feature() == Feature.FORMAT_5


def test_an_implicit_directory_needs_format_4():
    assert Commands().make_directory("/b/d", is_implicit=True).required_feature() == 7
    assert "is_implicit" not in fields_of(Commands().make_directory("/b/d"))


def test_empty_fields_are_left_out() -> None:
    """Older nodes, which don't know these fields, read a command that doesn't use them."""
    make = Commands()
    import_step = ImportRecords(at=1, import_id="1", records=(InodeRecord(inode=ROOT_INODE),))
    relocation = make.relocate(msgspec.structs.replace(ROOT_INODE, blob=make.blob()), make.blob())
    create, put, move, step = map(fields_of, (make.create("/f"), make.put("/f"), relocation, import_step))
    for fields in (create, put, move, step["records"][0], create["blob"], put["blob"], move["blob"]):
        assert not {"headers", "content", "shards", "mode"} & fields.keys()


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
