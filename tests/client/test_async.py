"""The promises that only ``AsyncClient`` makes. It also runs the tests in ``test_client.py``."""

import asyncio
import functools
import io
import random
import subprocess
import sys
import threading
import traceback
from contextlib import asynccontextmanager, suppress

import pytest

from callfs.client import AsyncClient, FileNotFound, piped_uploads
from callfs.client.bodies import CHUNK_BYTES
from tests.support.waiting import eventually

CONTENT = random.Random(1).randbytes(3 * CHUNK_BYTES + 1)
both_transports = pytest.mark.parametrize("transport", ["http", "tls"])


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def client(files):
    """A client with one thread, so that a call that keeps it blocks the test. No thread may remain."""
    client = AsyncClient.from_client(files, max_threads=1)
    yield client
    asyncio.run(finish(client))


def in_loop(test):
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


def threads():
    prefixes = ("callfs-requests", "callfs-streams", "callfs-unlimited", "callfs-pipe")
    return [each for each in threading.enumerate() if each.name.startswith(prefixes)]


def frames():
    return [frame for top in sys._current_frames().values() for frame in traceback.extract_stack(top)]


async def until(condition):
    await asyncio.to_thread(eventually, condition)


async def finish(client):
    await client.close()
    await until(lambda: not threads())


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@asynccontextmanager
async def silent_server():
    """Provide a port, and a queue of the connections to it."""
    connections = asyncio.Queue()
    async with await asyncio.start_server(lambda *ends: connections.put_nowait(ends), "127.0.0.1") as server:
        yield server.sockets[0].getsockname()[1], connections


@in_loop
async def test_the_pool_is_bounded(client, home):
    await asyncio.gather(*(client.write(f"{home}/{number}", b"x") for number in range(10)))
    assert len(threads()) == 1


@pytest.mark.parametrize("limit", [0, -1, 1.5, None])
def test_an_invalid_limit(limit):
    with pytest.raises(ValueError, match="max_threads"):
        AsyncClient("http://files.example", "key", max_threads=limit)


@in_loop
async def test_a_listing_is_fetched_by_page(client, home, sent, monkeypatch):
    monkeypatch.setattr("callfs.client.base.PAGE_ENTRIES", 2)
    for name in "abcde":
        await client.write(f"{home}/{name}", b"")
    sent.clear()
    assert [f"{entry.name}{len(sent)}" async for entry in client.list(home)] == ["a1", "b1", "c2", "d2", "e3"]


@in_loop
async def test_a_failed_listing_does_not_look_complete(client, home, sent):
    listing = client.list(f"{home}/missing")
    client.list_version(home, "1")
    assert not sent, "a request blocked the loop"
    with pytest.raises(FileNotFound):
        await anext(listing)
    with pytest.raises(RuntimeError, match="list again"):
        await anext(listing)


@in_loop
async def test_a_download_yields_chunks_and_seeks(client, home):
    await client.write(f"{home}/f", CONTENT)
    async with await client.open(f"{home}/f") as file:
        chunks = [chunk async for chunk in file]
        assert (b"".join(chunks), max(map(len, chunks))) == (CONTENT, CHUNK_BYTES)
        assert await file.seek(5) == file.tell() == 5
        assert await file.readline() == CONTENT[5 : CONTENT.index(b"\n", 5) + 1]
    with pytest.raises(ValueError, match="closed"):
        await file.read()


@in_loop
async def test_a_canceled_read_consumes_nothing(client, home):
    await client.write(f"{home}/f", CONTENT)
    async with await client.open(f"{home}/f") as file:
        task = asyncio.create_task(file.read(10))
        await asyncio.sleep(0)
        eventually(lambda: file._download.tell() == 10)  # this blocks the loop, so the task cannot get the result
        await cancel(task)
        assert await file.read() == CONTENT


@in_loop
async def test_sources_and_callbacks_can_use_the_client(client, home):
    task, counts = asyncio.current_task(), []

    async def source():
        async with await client.open(f"{home}/a") as file:
            await client.write(f"{home}/b", file)
        yield await client.read(f"{home}/b")

    async def progress(count):
        assert asyncio.current_task() is task
        counts.append(await client.exists(home) and count)

    await client.write(f"{home}/a", CONTENT, progress=progress)
    await client.write(f"{home}/c", source())
    await client.copy_from(client, f"{home}/c", f"{home}/d")
    assert (await client.read(f"{home}/d"), sum(counts)) == (CONTENT, len(CONTENT))


@both_transports
@in_loop
async def test_long_polls_block_nothing_and_survive_cancellation(client, home, sent):
    watches = [await client.watch(home) for _ in range(3)]
    waits = [asyncio.create_task(anext(watch)) for watch in watches]
    page = asyncio.create_task(client.changes(home, watches[0].cursor, wait_seconds=300))
    await until(lambda: sum(bool(request.wait_seconds) for request in sent) == 4)
    await cancel(waits.pop())
    await client.write(f"{home}/f", b"")
    changes = [*await asyncio.gather(*waits, anext(watches[2])), *(await page).changes]
    assert [change.path for change in changes] == [f"{home}/f"] * 4
    assert watches[2].cursor == changes[2].cursor


@in_loop
async def test_cancellation_ends_the_retries(shaky, line, home, monkeypatch):
    monkeypatch.setattr("callfs.client.retries.INITIAL_DELAY_SECONDS", 100)
    client, failed = AsyncClient.from_client(shaky), asyncio.Event()
    watch = await client.watch(home, on_outage=lambda _: failed.set())
    line.down()
    task = asyncio.create_task(anext(watch))
    await failed.wait()
    await until(lambda: any("calls.py" in each.filename and each.name == "sleep" for each in frames()))
    await cancel(task)
    await finish(client)


@pytest.mark.parametrize("scheme", ["http", "https"])
@in_loop
async def test_cancellation_shuts_the_socket(scheme):
    async with silent_server() as (port, connections):
        client = AsyncClient(f"{scheme}://127.0.0.1:{port}", "key", timeout_seconds=1000, max_threads=1)
        running, queued = (asyncio.create_task(client.remove("/f")) for _ in range(2))
        reader, writer = await connections.get()
        await reader.read(1)
        await cancel(queued)
        await cancel(running)
        await reader.read()
        await finish(client)
        writer.close()
        assert connections.empty()


@pytest.mark.parametrize("ending", ["canceled", "swallowed", "failed"])
@pytest.mark.parametrize("way", ["buffered", "resumable"])
@in_loop
async def test_an_unfinished_source_publishes_nothing(client, files, home, monkeypatch, way, ending):
    if way == "resumable":
        monkeypatch.setattr(piped_uploads, "PART_BYTES", CHUNK_BYTES)
    stalled, resumed = asyncio.Event(), asyncio.Event()

    async def source():
        yield CONTENT
        stalled.set()
        with suppress(asyncio.CancelledError if ending == "swallowed" else ()):
            await resumed.wait()
            raise LookupError

    await client.write(f"{home}/f", b"old")
    task = asyncio.create_task(client.write(f"{home}/f", source()))
    await stalled.wait()
    assert await client.exists(home), "a stalled upload blocks no other call"
    if ending == "failed":
        resumed.set()
        with pytest.raises(LookupError):
            await task
    else:
        await cancel(task)
    await finish(client)
    assert files.read(f"{home}/f") == b"old"
    assert f"{home}/f" not in [upload.path for upload in files.uploads()]


@both_transports
@in_loop
async def test_canceled_transfers_keep_the_old_files(client, files, home, tmp_path):
    def stop(_):
        asyncio.current_task().cancel()

    (local := tmp_path / "f").write_bytes(CONTENT[1:])
    await client.write(f"{home}/f", CONTENT)
    transfers = client.upload(local, f"{home}/f", progress=stop), client.download(f"{home}/f", local, progress=stop)
    results = await asyncio.gather(*transfers, return_exceptions=True)
    assert [type(each) for each in results] == [asyncio.CancelledError] * 2
    await finish(client)
    assert (files.read(f"{home}/f"), local.read_bytes(), list(tmp_path.iterdir())) == (
        CONTENT,
        CONTENT[1:],
        [local],
    )


@pytest.mark.parametrize("step", ["seek", "read", "read1"])
@in_loop
async def test_a_canceled_write_leaves_its_file_to_a_retry(client, files, home, step):
    files.write(f"{home}/source", CONTENT)
    entered, resumed = threading.Event(), threading.Event()
    with files.open(f"{home}/source") if step == "read1" else io.BytesIO(CONTENT) as file:
        file.read(10)  # a download now has a block that it can read without its connection
        file.seek(0)

        def stall_once(*arguments):
            delattr(file, step)
            entered.set()
            resumed.wait()
            return getattr(file, step)(*arguments)

        async def write_and_retry():
            with suppress(asyncio.CancelledError):
                await client.write(f"{home}/f", file)
            file.seek(0)
            await client.write(f"{home}/f", file)

        setattr(file, step, stall_once)
        task = asyncio.create_task(write_and_retry())
        await until(entered.is_set)
        task.cancel()
        asyncio.get_running_loop().call_soon(resumed.set)  # after the task has received the cancellation
        await task
    assert files.stat(f"{home}/f").size == len(CONTENT)


def test_the_blocking_client_does_not_import_asyncio():
    code = "import sys, callfs.client; print('asyncio' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
