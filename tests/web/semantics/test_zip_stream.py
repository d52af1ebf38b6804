"""Archives that are made while they are sent, read by the standard library."""

from __future__ import annotations

import io
from datetime import UTC, datetime
from zipfile import ZIP_STORED, BadZipFile, ZipFile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.web.semantics.zip_stream import ZipStream

NAMES = st.text(st.characters(exclude_categories=["C"], exclude_characters="/\\"), min_size=1, max_size=50)
CHANGED_AT = datetime(2026, 5, 4, 3, 2, 2, tzinfo=UTC).timestamp()


def archive(contents: dict[str, list[bytes]], declared_size: int | None = None) -> bytes:
    """An archive of a folder with these files, each in pieces."""
    stream = ZipStream()
    parts = [stream.add_directory("folder/", 0o755, CHANGED_AT)]
    for name, pieces in contents.items():
        size = sum(map(len, pieces)) if declared_size is None else declared_size
        parts.append(stream.begin(f"folder/{name}", 0o640, CHANGED_AT, size))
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
            assert (about.external_attr >> 16, about.compress_type) == (0o100640, ZIP_STORED)


def test_more_files_than_16_bits_count() -> None:
    """The directory says it in 64 bits."""
    with ZipFile(io.BytesIO(archive({str(number): [] for number in range(70_000)}))) as found:
        assert len(found.namelist()) == 70_001


def test_what_32_bits_do_not_hold() -> None:
    """A file that is announced as large has its size in 64 bits; so have places far behind."""
    with ZipFile(io.BytesIO(archive({"a": [b"content"]}, 5 << 30))) as found:
        assert found.testzip() is None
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
