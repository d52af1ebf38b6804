"""``Client.open`` returns a seekable file of one version."""

import hashlib
import io
import os
import random
import tarfile
from dataclasses import replace
from zipfile import BadZipFile, ZipFile

import pytest
from PIL import Image

from callfs.client import ContentChanged, ContentDamaged

pytestmark = pytest.mark.parametrize("transport", ["http"], indirect=True)

CONTENT = random.Random(1).randbytes(3_000_000)


@pytest.fixture
def path(files, home):
    return files.write(f"{home}/f", CONTENT).path


@pytest.mark.parametrize(("start", "end"), [(0, None), (70_001, 2_000_003), (5, 5), (2_999_000, 9_000_000)])
def test_behaves_like_a_local_file(shaky, line, path, start, end):
    chance, model = random.Random(start), io.BytesIO(CONTENT[start:end])
    size = len(model.getvalue())
    with shaky.open(path, start=start, end=end) as file:
        for step in range(400):
            near = max(chance.randint(-100_000, 100_000), -model.tell())
            method, *arguments = chance.choice(
                [
                    ("seek", chance.randint(0, size + 10)),
                    ("seek", near, io.SEEK_CUR),
                    ("seek", -chance.randint(0, size), io.SEEK_END),
                    ("read", chance.choice([0, 1, 100, 65_535, 65_536, 300_000])),
                    ("read", chance.choice([7, 30_000, -1, None])),
                    ("readline",),
                ]
            )
            assert getattr(file, method)(*arguments) == getattr(model, method)(*arguments), step
            assert (file.tell(), file.position) == (model.tell(), start + model.tell())
            if step % 50 == 0:
                line.down()
                line.up()
        with pytest.raises(OSError, match="before the start"):
            file.seek(-1)
    with pytest.raises(ValueError, match="closed"):
        file.read(1)


def test_libraries_read_it(files, home, path):
    def stored(write):
        write(buffer := io.BytesIO())
        return files.open(files.write(f"{home}/g", buffer.getvalue()).path)

    def write_zip(buffer):
        with ZipFile(buffer, "w") as archive:
            archive.writestr("a", CONTENT)
            archive.writestr("b", b"b")

    def write_tar(buffer):
        with tarfile.open(fileobj=buffer, mode="w:gz", compresslevel=1) as archive:
            (member := tarfile.TarInfo("a")).size = len(CONTENT)
            archive.addfile(member, io.BytesIO(CONTENT))

    with stored(write_zip) as file, ZipFile(file) as archive:
        assert (archive.read("b"), archive.read("a")) == (b"b", CONTENT)
    with stored(write_tar) as file, tarfile.open(fileobj=file) as archive:
        assert archive.extractfile("a").read() == CONTENT
    with stored(lambda buffer: Image.new("L", (400, 400), 7).save(buffer, "TIFF")) as file:
        assert Image.open(file).getpixel((399, 399)) == 7
    with io.TextIOWrapper(stored(lambda buffer: buffer.write("é\nb\n".encode())), "utf-8") as text:
        assert (list(text), text.seek(0), text.read()) == (["é\n", "b\n"], 0, "é\nb\n")
    with stored(lambda buffer: buffer.write(b"short")) as file, pytest.raises(BadZipFile):
        ZipFile(file)


def test_a_sequential_read_is_one_request(files, home, path, sent):
    with files.open(path) as file:
        assert (file.seek(0, io.SEEK_END), file.seek(0)) == (len(CONTENT), 0)
        assert file.read(10) + file.read(100_000) + b"".join(file) == CONTENT
    with files.open(path) as file:
        files.write(f"{home}/copy", file)
    assert [request.method for request in sent] == ["GET", "GET", "PUT"]
    assert files.read(f"{home}/copy") == CONTENT


def test_nearby_reads_share_requests(files, path, sent):
    with files.open(path) as file:
        for offset in (*range(2_500_000, 2_400_000, -500), *range(1_000_000, 2_000_000, 500)):
            file.seek(offset)
            assert file.read(20) == CONTENT[offset : offset + 20]
    assert len(sent) <= 10


def test_seeks_transfer_little_and_leak_no_connection(files, shaky, line, home):
    files.write(f"{home}/large", CONTENT * 20)
    descriptors = len(os.listdir("/proc/self/fd"))
    with shaky.open(f"{home}/large") as file:
        for number in range(19, 0, -1):
            file.seek(number * len(CONTENT))
            assert file.read(100) == CONTENT[:100]
        # The switch has two descriptors for each connection, and may not have closed those of the first yet.
        assert len(os.listdir("/proc/self/fd")) <= descriptors + 5
    assert line.passed_bytes < 20_000_000  # the socket buffers of the first request take up to half of this


@pytest.mark.parametrize("change", ["replaced", "shortened", "deleted", "directory"])
def test_versions_are_not_mixed(files, path, change):
    with files.open(path) as file:
        assert file.read(10) == CONTENT[:10]
        if change in ("replaced", "shortened"):
            files.write(path, CONTENT[::-1] if change == "replaced" else b"x")
        else:
            files.remove(path)
            if change == "directory":
                files.mkdir(path)
        file.seek(2_000_000)
        for _ in range(2):
            with pytest.raises(ContentChanged, match="modified while"):
                file.read(10)
        assert file.tell() == 2_000_000


def test_an_old_version_is_seekable(files, home):
    files.set_policy(home, history={"keep": 3600, "overwrites": True})
    files.write(f"{home}/f", CONTENT)
    files.write(f"{home}/f", b"new")
    with files.open(f"{home}/f", version=next(files.history(f"{home}/f")).version) as file:
        file.seek(-5, io.SEEK_END)
        assert file.read() == CONTENT[-5:]


def test_the_checksum_is_verified_despite_seeks(files, path):
    with files.open(path) as file:
        file.entry = replace(file.entry, sha256=hashlib.sha256(b"other").digest())
        file.read(100)
        file.seek(-100, io.SEEK_END)
        file.read()
        file.seek(50)
        for _ in range(2):
            with pytest.raises(ContentDamaged):
                file.read()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_uses_its_own_connections(files, path):
    with files.open(path) as file:
        file.read(10)
        files.stat(path)
        (idle,) = [each[-1] for each in files._connections._idle]
        if (child := os.fork()) == 0:
            try:
                os._exit(0 if file.read() == CONTENT[10:] and idle.fileno() == -1 else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert file.read() == CONTENT[10:]
