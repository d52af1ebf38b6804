"""Metadata as lines: what is written is read, and what isn't whole is refused."""

import gzip
import hashlib
import io
import json
import lzma
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.cluster.node import MAX_COMMAND_BYTES
from callfs.errors import InvalidPath
from callfs.metadata.commands import ImportRecords
from callfs.metadata.export.reader import MAX_LINE_BYTES, ExportReader, ExportUnreadable
from callfs.metadata.export_format import (
    CondemnedRecord,
    ExportWriter,
    GarbageRecord,
    Header,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    TableRecord,
    Tally,
    batch_records,
)
from callfs.metadata.raft.codec import encode_command
from callfs.model import (
    INLINE,
    MAX_SHARDS,
    ROOT_INODE,
    BlobRef,
    ErasurePlacement,
    Inode,
    InodeType,
    Instance,
    Link,
    LocalPlacement,
    Placement,
    S3Placement,
    Shard,
)
from callfs.paths import valid_name
from callfs.web.webdav.properties import MAX_DEAD_PROPERTY_BYTES
from tests.support.stored import FORMAT_2

STORE_ID = "5" * 32
HEADER = Header(store_id=STORE_ID, at=1_700_000_000_000_001)
ROOT = InodeRecord(inode=ROOT_INODE)
BLOB = BlobRef("0" * 26, 3, b"s" * 32, LocalPlacement("node-1"))
DIRECTORY = Inode(
    id="1" * 32,
    path="/d",
    parent_id=ROOT_INODE.id,
    type=InodeType.DIRECTORY,
    mode=0o755,
    owner="alice",
    mtime=1,
    ctime=2,
    created_at=3,
)
FILE = Inode(
    id="2" * 32,
    path="/d/f",
    parent_id="1" * 32,
    type=InodeType.FILE,
    mode=0o644,
    owner="alice",
    mtime=1,
    ctime=2,
    created_at=3,
    content_id="c" * 32,
    content_type="text/plain",
    blob=BLOB,
)
LINK = Link(token_hash=b"h" * 32, inode_id=FILE.id, created_by="alice", created_at=1, expires_at=2)
VERSION_1 = """\
{"record":"header","format":"callfs-metadata","version":1,"store_id":"55555555555555555555555555555555","at":1}
{"record":"inode","inode":{"id":"00000000000000000000000000000000","path":"/",\
"parent_id":"00000000000000000000000000000000","type":"directory","mode":493,"owner":"root","mtime":0,"ctime":0,\
"created_at":0,"generation":1,"content_type":null,"content_id":null,"blob":null}}
{"record":"instance","instance":{"id":"node-1","root_id":null,"api_endpoint":"http://x","last_seen_at":9}}
{"record":"end","counts":{"inodes":1,"links":0,"garbage":0,"condemned":0,"instances":1},\
"sha256":"SUM"}
"""
"""An export as the first version wrote it, but for its checksum."""
BYTES = b"\0small"
SMALL = BlobRef("03" * 13, len(BYTES), hashlib.sha256(BYTES).digest(), INLINE)
SMALL_FILE = msgspec.structs.replace(FILE, id="3" * 32, path="/d/small", blob=SMALL)
RECORDS: list[Record] = [
    ROOT,
    InodeRecord(inode=DIRECTORY),
    InodeRecord(inode=FILE),
    InodeRecord(inode=SMALL_FILE, content=BYTES),
    LinkRecord(link=LINK),
    GarbageRecord(blob=msgspec.structs.replace(BLOB, id="1" * 26, placement=S3Placement()), not_before_at=7),
    CondemnedRecord(blob_id="2" * 26, condemned_at=8),
    InstanceRecord(instance=Instance("node-1", None, "http://x", 9)),
]


def is_name(text: str) -> bool:
    """Whether a file may be called that."""
    try:
        return valid_name(text) == text
    except InvalidPath:
        return False


NAMES = st.text(st.characters(min_codepoint=0x20), max_size=60).filter(is_name)


def lines(records: list[Record], header: Header = HEADER) -> list[bytes]:
    """An export of these records."""
    writing = ExportWriter(header)
    parts = [writing.begin(), *(writing.records([record]) for record in records), writing.end()]
    return b"".join(parts).splitlines(keepends=True)


def read(given_lines: list[bytes]) -> tuple[ExportReader, list[Record]]:
    """Read all lines to the end."""
    reading = ExportReader()
    found = [record for line in given_lines if (record := reading.line(line)) is not None]
    reading.end()
    return reading, found


def refusal(given_lines: list[bytes]) -> str:
    """Why these lines are refused."""
    with pytest.raises(ExportUnreadable) as caught:
        read(given_lines)
    return str(caught.value)


class TestRoundTrip:
    def test_everything_comes_back(self) -> None:
        """Records, header and counts are read as they were written."""
        reading, found = read(lines(RECORDS))
        assert found == RECORDS
        assert reading.header == HEADER
        counts = reading.counts
        assert msgspec.structs.astuple(counts) == (4, 1, 1, 1, 1, 0)
        assert counts.all == len(RECORDS)

    @given(st.sets(NAMES))
    def test_names_of_every_kind(self, names: set[str]) -> None:
        """Any name that a file can have stays what it is, beside any other, in directories and below them."""
        inodes = []
        for number, name in enumerate(names, 1):
            directory_id = f"{number:032x}"
            inodes.append(msgspec.structs.replace(DIRECTORY, id=directory_id, path=f"/{name}"))
            inodes.append(msgspec.structs.replace(FILE, path=f"/{name}/{name}", parent_id=directory_id))
        ordered = sorted(inodes, key=lambda inode: inode.path.encode())
        _, found = read(lines([ROOT, *(InodeRecord(inode=inode) for inode in ordered)]))
        assert [record.inode for record in found[1:] if isinstance(record, InodeRecord)] == ordered

    def test_each_line_is_json(self) -> None:
        """Other programs can read it."""
        kinds = [json.loads(line)["record"] for line in lines(RECORDS)]
        assert kinds == [
            "header",
            "inode",
            "inode",
            "inode",
            "inode",
            "link",
            "garbage",
            "condemned",
            "instance",
            "end",
        ]

    def test_a_tally_does_not_depend_on_order(self) -> None:
        """Two stores that give the same in another order are the same; one record less or other isn't."""
        one, other, less, changed = Tally(), Tally(), Tally(), Tally()
        one.add(RECORDS)
        other.add(RECORDS[::-1])
        less.add(RECORDS[1:])
        changed.add([*RECORDS[:-1], InstanceRecord(instance=Instance("node-1", None, "http://x", 10))])
        assert one == other
        assert one != less
        assert one != changed


class TestOlder:
    def test_the_first_version_is_read(self) -> None:
        """What was written before there was a replication queue has none."""
        body, end = VERSION_1[: VERSION_1.index('{"record":"end"')], VERSION_1[VERSION_1.index('{"record":"end"') :]
        whole = body + end.replace("SUM", hashlib.sha256(body.encode()).hexdigest())
        reading, found = read(whole.encode().splitlines(keepends=True))
        assert found == [ROOT, InstanceRecord(instance=Instance("node-1", None, "http://x", 9))]
        assert (reading.header.version, reading.commands) == (1, [])

    def test_the_version_is_the_format(self) -> None:
        """A program that knows only earlier ones says so, rather than that the file is damaged."""
        assert b'"version":8' in lines(RECORDS)[0]

    def test_the_replication_queue(self) -> None:
        """Its entries become commands. A damaged one is refused, and so is any in a current export."""
        whole = (FORMAT_2 / "export.jsonl").read_bytes().splitlines(keepends=True)
        queued = [line for line in whole if line.startswith(b'{"record":"replication"')]
        reading, _ = read(whole)
        assert {each.inode_id for each in reading.commands} == {
            json.loads(line)["replication"]["inode_id"] for line in queued
        }
        for old, new in ((b'"inode_id":"', b'"inode_id":"x'), (b'"kind":"', b'"kind":"x')):
            damaged = [line.replace(old, new) if line == queued[0] else line for line in whole]
            assert "the record is damaged" in refusal(damaged)
        assert "line 3: the record is damaged" in refusal([*lines(RECORDS)[:2], queued[0]])

    def test_damaged_locks(self) -> None:
        root = inode(ROOT_INODE, headers={"locks": "["})
        assert "line 2: the record is damaged" in refusal(lines([root], msgspec.structs.replace(HEADER, version=4)))

    def test_a_file_without_bytes_is_as_it_was(self) -> None:
        """Only what has its bytes in the store says anything of them."""
        assert [line for line in lines(RECORDS) if b'"content":' in line] == [lines(RECORDS)[4]]


class TestForms:
    """A good backup isn't lost because an editor, a transfer or a shell has changed its form."""

    @pytest.mark.parametrize(
        "saved",
        [
            lambda whole: whole.replace(b"\n", b"\r\n"),
            lambda whole: b"\xef\xbb\xbf" + whole,
            lambda whole: whole.rstrip(b"\n"),
            lambda whole: b"\xef\xbb\xbf" + whole.replace(b"\n", b"\r\n").rstrip(),
            lambda whole: whole + b"\r\n\n",
        ],
        ids=["CRLF", "BOM", "no last line end", "all of these", "empty lines at the end"],
    )
    def test_read_as_ever(self, saved: Callable[[bytes], bytes]) -> None:
        """Line ends of Windows, a byte order mark and the like are read over."""
        _, found = read(saved(b"".join(lines(RECORDS))).splitlines(keepends=True))
        assert found == RECORDS

    @pytest.mark.parametrize(
        "saved",
        [
            lambda whole: whole.decode().encode("utf-16"),
            lambda whole: whole.replace(b"\n", b"\r"),
            gzip.compress,
            lzma.compress,
        ],
        ids=["UTF-16", "CR", "gzip", "xz"],
    )
    def test_named(self, saved: Callable[[bytes], bytes]) -> None:
        """What isn't read is refused with the way back."""
        assert "unpack it, or save it as UTF-8 with LF line endings" in refusal(
            io.BytesIO(saved(b"".join(lines(RECORDS)))).readlines()
        )


class TestDamage:
    def test_cut_anywhere(self) -> None:
        """However much of the end is missing, it is noticed; of the last line end alone nothing depends."""
        whole = b"".join(lines(RECORDS)).rstrip(b"\n")
        for length in range(len(whole)):
            assert refusal(whole[:length].splitlines(keepends=True))

    def test_empty(self) -> None:
        """Nothing is no export."""
        assert refusal([]) == "it is empty"

    def test_a_missing_line(self) -> None:
        """A line less is noticed at the end at the latest."""
        whole = lines(RECORDS)
        for number in range(len(whole)):
            assert refusal(whole[:number] + whole[number + 1 :])

    def test_a_changed_digit(self) -> None:
        """A line that was changed into another good one doesn't match the checksum."""
        whole = lines(RECORDS)
        changed = [line.replace(b'"condemned_at":8', b'"condemned_at":9') for line in whole]
        assert changed != whole
        assert "checksum" in refusal(changed)

    def test_a_damaged_line(self) -> None:
        """A line that isn't JSON, or no record, is named by its number."""
        whole = lines(RECORDS)
        for line in (b"{\n", b"\n", b"\xff\n", b'{"record":"dream"}\n', b'{"record":"inode"}\n'):
            assert refusal([*whole[:2], line, *whole[3:]]).startswith("line 3: the record is damaged")

    def test_something_after_the_end(self) -> None:
        """Two exports in one file are none."""
        whole = lines(RECORDS)
        assert "data after the end" in refusal([*whole, *whole])

    def test_a_line_too_long(self) -> None:
        """A line without end isn't taken into memory."""
        assert "too long" in refusal([*lines(RECORDS)[:1], b" " * MAX_LINE_BYTES])


@pytest.mark.parametrize("is_in_shards", [False, True])
def test_portions(is_in_shards: bool) -> None:
    """A cluster takes each of them as one command, however much WebDAV's clients or shards have added to files."""
    blob, headers = BLOB, {"{x:}y": "z" * (MAX_DEAD_PROPERTY_BYTES - 10)}
    if is_in_shards:
        shards = tuple(Shard(index, BLOB.id, 1, b"s" * 32, BLOB.placement) for index in range(MAX_SHARDS))
        blob = BlobRef(BLOB.id, 1, b"s" * 32, ErasurePlacement(MAX_SHARDS - 1, 1, 1), shards=shards)
    record = InodeRecord(inode=msgspec.structs.replace(FILE, blob=blob, headers=headers))
    divided = list(batch_records([record] * 1500))
    assert sum(map(len, divided)) == 1500
    longest = max(divided, key=len)
    command = ImportRecords(at=1, import_id="i", records=tuple(longest))
    assert len(encode_command(command)) < MAX_COMMAND_BYTES


class TestForeign:
    def test_another_program(self) -> None:
        """What isn't an export is called that."""
        for line in (b"SQLite format 3\0\n", b"{}\n", b"[]\n", b"12\n"):
            assert refusal([line]).startswith("it isn't an export of CallFS metadata")

    def test_another_version(self) -> None:
        """A newer version's export is refused, whatever is in it."""
        line = b'{"record":"header","format":"callfs-metadata","version":9,"new":1}\n'
        assert "format 9, written by a newer CallFS" in refusal([line])

    def test_table_records(self):
        """Their keys are valid, exportable and in ascending order."""
        for keys, problem in (
            (["b/", "a/"], "out of order"),
            (["a/"] * 2, "out of order"),
            (["a/\0"], "NUL"),
            (["change/1"], "never exported"),
        ):
            assert problem in refusal(lines([ROOT, *(TableRecord(key=key, value=b"") for key in keys)]))

    def test_a_bad_identity(self) -> None:
        """The store's identity has its form."""
        assert "invalid header" in refusal(lines(RECORDS, Header(store_id="x", at=1)))

    def test_two_headers(self) -> None:
        """A header is the first line and no other."""
        whole = lines(RECORDS)
        assert "second header" in refusal([whole[0], *whole])


def inode(base: Inode, **changes: Any) -> Record:
    """An inode that isn't right."""
    return InodeRecord(inode=msgspec.structs.replace(base, **changes))


def blob(**changes: Any) -> BlobRef:
    """A blob that isn't right."""
    return msgspec.structs.replace(BLOB, **changes)


def small(**changes: Any) -> Record:
    """A small file, with its bytes, whose blob isn't right."""
    changed = msgspec.structs.replace(SMALL_FILE, blob=msgspec.structs.replace(SMALL, **changes))
    return InodeRecord(inode=changed, content=BYTES)


def twin(placement: Placement) -> BlobRef:
    """A copy of the small file elsewhere."""
    return msgspec.structs.replace(SMALL, id="4" * 26, placement=placement)


INSIDE = InodeRecord(inode=DIRECTORY)
WRONG: dict[str, tuple[list[Record], str]] = {
    "no root": ([inode(DIRECTORY)], "parent directory is missing"),
    "nothing": ([], "root"),
    "a second root": ([ROOT, inode(DIRECTORY, id=ROOT_INODE.id)], "root"),
    "a root with a parent": ([inode(ROOT_INODE, parent_id="1" * 32)], "root"),
    "no order of paths": ([ROOT, inode(DIRECTORY), inode(DIRECTORY, path="/c")], "out of order"),
    "a path twice": ([ROOT, inode(DIRECTORY), inode(DIRECTORY, id="3" * 32)], "out of order"),
    "no order of groups": ([ROOT, RECORDS[5], LinkRecord(link=LINK)], "out of order"),
    "no parent": ([ROOT, inode(FILE)], "parent directory is missing"),
    "a file as parent": ([ROOT, inode(FILE, path="/d", parent_id=ROOT_INODE.id), inode(FILE)], "directory"),
    "another parent": ([ROOT, inode(DIRECTORY, id="7" * 32), inode(FILE)], "parent directory is missing"),
    "a path that climbs": ([ROOT, inode(DIRECTORY, path="/../d")], "canonical|segment"),
    "a relative path": ([ROOT, inode(DIRECTORY, path="d")], "canonical"),
    "a forbidden path": ([ROOT, inode(DIRECTORY, path="/a\nb")], "forbidden character"),
    "a long name": ([ROOT, inode(DIRECTORY, path="/" + "x" * 256)], "longer than 255 bytes"),
    "an id": ([ROOT, inode(DIRECTORY, id="x")], "32 hex digits"),
    "the id of removed trees": ([ROOT, inode(DIRECTORY, id="f" * 32)], "removed trees"),
    "a file without content": ([ROOT, inode(DIRECTORY), inode(FILE, blob=None)], "a file must have content"),
    "a directory with content": ([ROOT, inode(DIRECTORY, blob=BLOB)], "a directory must not"),
    "a NUL": ([ROOT, inode(DIRECTORY, owner="a\0")], "NUL"),
    "a large number": ([ROOT, inode(DIRECTORY, mtime=1 << 63)], "64 bits"),
    "a blob id": ([ROOT, inode(DIRECTORY), inode(FILE, blob=blob(id="u"))], "invalid ID"),
    "a blob's digest": ([ROOT, inode(DIRECTORY), inode(FILE, blob=blob(sha256=b"1"))], "digest"),
    "a blob's size": ([ROOT, inode(DIRECTORY), inode(FILE, blob=blob(size=-1))], "size"),
    "a replica": ([ROOT, inode(DIRECTORY), inode(FILE, blob=blob(replicas=(blob(size=4),)))], "replica"),
    "bytes of a directory": (
        [ROOT, InodeRecord(inode=DIRECTORY, content=b"x")],
        "a directory can't have inline content",
    ),
    "bytes of a large file": (
        [ROOT, INSIDE, InodeRecord(inode=FILE, content=b"abc")],
        "on a backend can't have inline content",
    ),
    "a small file's replica": ([ROOT, INSIDE, small(replicas=(twin(S3Placement()),))], "too large or has replicas"),
    "bytes as garbage": ([ROOT, GarbageRecord(blob=SMALL, not_before_at=1)], "garbage"),
    "a link": ([ROOT, LinkRecord(link=msgspec.structs.replace(LINK, token_hash=b"1"))], "invalid link"),
    "a link's time": ([ROOT, LinkRecord(link=msgspec.structs.replace(LINK, used_at=1 << 63))], "64 bits"),
    "garbage": ([ROOT, GarbageRecord(blob=blob(replicas=(BLOB,)), not_before_at=1)], "garbage"),
    "a condemned blob": ([ROOT, CondemnedRecord(blob_id="x", condemned_at=1)], "condemned"),
    "a node": ([ROOT, InstanceRecord(instance=Instance("", None, "http://x", 1))], "node"),
}


@pytest.mark.parametrize("name", WRONG)
def test_what_no_store_holds_is_refused(name: str) -> None:
    """A record that no store could have given out is refused, even where the checksum is right."""
    records, reason = WRONG[name]
    with pytest.raises(ExportUnreadable, match=reason):
        read(lines(records))
