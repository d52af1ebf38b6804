"""Archives that are made while they are sent, read by the standard library."""

import io
import random
import struct
import zlib
from datetime import UTC, datetime
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.web.semantics.zip_stream import ZipStream

NAMES = st.text(st.characters(exclude_categories=["C"], exclude_characters="/\\"), min_size=1, max_size=50)
CHANGED_AT = datetime(2026, 5, 4, 3, 2, 2, tzinfo=UTC).timestamp()


def archive(contents: dict[str, list[bytes]]) -> bytes:
    """An archive of a folder with these files, each in pieces."""
    stream = ZipStream()
    parts = [stream.add_directory("folder/", 0o755, CHANGED_AT)]
    for name, pieces in contents.items():
        size = sum(map(len, pieces))
        parts.append(stream.begin(f"folder/{name}", 0o6640, CHANGED_AT, size))
        parts += [stream.add(piece) for piece in pieces]
        parts.append(stream.end())
    return b"".join([*parts, *stream.finish()])


@given(st.dictionaries(NAMES, st.lists(st.binary(max_size=100), max_size=3), max_size=5))
def test_everything_comes_back(contents: dict[str, list[bytes]]) -> None:
    """Names, contents, checksums, times and modes."""
    with ZipFile(io.BytesIO(archive(contents))) as found:
        assert found.testzip() is None
        assert found.namelist() == ["folder/", *(f"folder/{name}" for name in contents)]
        assert found.infolist()[0].is_dir()
        for name, pieces in contents.items():
            assert found.read(f"folder/{name}") == b"".join(pieces)
            about = found.getinfo(f"folder/{name}")
            assert about.date_time == (2026, 5, 4, 3, 2, 2)
            assert about.external_attr >> 16 == 0o100640


def test_more_files_than_16_bits_count() -> None:
    """The directory says it in 64 bits."""
    with ZipFile(io.BytesIO(archive({str(number): [] for number in range(70_000)}))) as found:
        assert len(found.namelist()) == 70_001


@pytest.mark.parametrize("size", [1, 65_534, 65_535, 65_536, 131_070, 200_000])
def test_readable_without_seeking(size):
    """Java's ZipInputStream finds the end of a file by inflating it, and then checks the descriptor."""
    content = random.Random(size).randbytes(size)
    stream = ZipStream()
    header = stream.begin("a", 0o644, CHANGED_AT, size)
    rest = b"".join(stream.add(content[start : start + 50_000]) for start in range(0, size, 50_000)) + stream.end()
    assert struct.unpack_from("<H", header, 8) == (ZIP_DEFLATED,)
    inflater = zlib.decompressobj(-15)
    assert (inflater.decompress(rest), inflater.eof) == (content, True)
    assert inflater.unused_data == struct.pack("<4s3L", b"PK\7\10", zlib.crc32(content), len(rest) - 16, size)


def test_wrong_size_is_not_archived():
    stream = ZipStream()
    stream.begin("a", 0o644, CHANGED_AT, 2)
    stream.add(b"x")
    with pytest.raises(ValueError, match="2 bytes was declared"):
        stream.end()


def test_block_headers_count_towards_the_32_bit_limit(monkeypatch):
    """The content is smaller than 4 GiB, but the entry is not."""
    monkeypatch.setattr(zlib, "crc32", lambda *_: 0)
    stream, chunk, chunks = ZipStream(), bytes(65_535 * 16), 4096
    size = len(chunk) * chunks
    written = len(stream.begin("a", 0o644, CHANGED_AT, size))
    framed = sum(len(stream.add(chunk)) for _ in range(chunks))
    assert size < 0xFFFF_FFFF < framed
    assert struct.unpack("<4sLQQ", stream.end())[2:] == (framed, size)
    with ZipFile(_Behind(written + framed + 24, b"".join(stream.finish()))) as found:
        assert (found.getinfo("a").file_size, found.getinfo("a").compress_size) == (size, framed)


def test_offsets_beyond_32_bits():
    stream = ZipStream(start_offset=5 << 30)
    entry = stream.begin("a", 0o644, CHANGED_AT, 1) + stream.add(b"x") + stream.end()
    directory = b"".join(stream.finish())
    with ZipFile(_Behind(5 << 30, entry + directory)) as found:  # type: ignore[arg-type]
        assert found.read("a") == b"x"


def test_one_that_broke_off() -> None:
    """No program takes it for whole."""
    whole = archive({"a": [b"content"] * 10})
    with pytest.raises(BadZipFile):
        ZipFile(io.BytesIO(whole[: len(whole) // 2]))


class _Behind(io.BytesIO):
    """A file whose content begins far behind its beginning."""

    def __init__(self, start: int, content: bytes) -> None:
        super().__init__(content)
        self._start = start

    def seek(self, offset: int, whence: int = 0) -> int:
        """As for any file."""
        return super().seek(offset - self._start if whence == 0 else offset, whence) + self._start

    def tell(self) -> int:
        """As for any file."""
        return super().tell() + self._start
