"""Every acknowledged change survives the loss of all that the file systems have not yet written to their disks."""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import count

import pytest

from tests.support.daemon import Daemon
from tests.support.loop_disks import loop_disks
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow]

SIZES = (100, 20_000, 200_000, 1_500_000)


class Writer:
    """``possible`` has each path's acknowledged content, and that of an unanswered request. ``None`` is absence."""

    def __init__(self, node, seed):
        self.node, self.seed, self.possible, self.acknowledged = node, seed, {}, 0

    def run(self):
        chance = random.Random(self.seed)
        with closing(self.node.client()) as client, suppress(OSError, EOFError):
            for number in count():
                path = f"/v1/files/{self.seed}/{chance.choice([number, number // 2])}"
                known = self.possible.setdefault(path, [None])
                content = None if known[0] and chance.random() < 0.5 else chance.randbytes(chance.choice(SIZES))
                known.append(content)
                if client.request("PUT" if content else "DELETE", path, content).status >= 300:
                    return  # another node has gone down first
                self.possible[path] = [content]
                self.acknowledged += 1

    def check(self):
        with closing(self.node.client()) as client:
            for path, possible in self.possible.items():
                answer = client.request("GET", path)
                assert answer.status in (200, 404), (path, answer.body)
                is_expected = (answer.body if answer.status == 200 else None) in possible
                assert is_expected, (path, answer.status, len(answer.body))


@pytest.mark.parametrize(
    ("size", "mkfs"),
    [(1, "mkfs.ext4"), (1, "mkfs.xfs"), (3, "mkfs.ext4"), pytest.param(3, "mkfs.xfs", marks=pytest.mark.full)],
)
def test_a_power_cut_loses_nothing(tmp_path, size, mkfs):
    nodes = RaftCluster(tmp_path).nodes if size > 1 else [Daemon(tmp_path)]
    with ThreadPoolExecutor(3) as threads, ExitStack() as stack:
        disks = [stack.enter_context(loop_disks(node.folder)) for node in nodes]
        for node, disk in zip(nodes, disks, strict=True):
            disk.create(mkfs, "a")
            stack.callback(node.close)
            node.wrapper = disk.forking_wrapper
            node.write_config(disk.settings() | ({"raft": {"data_dir": f"{disk.point}/raft"}} if size > 1 else {}))
            node.launch()
        assert all(node.wait_ready() for node in nodes)
        writers = [Writer(nodes[number % size], number) for number in range(3)]
        running = [threads.submit(each.run) for each in writers]
        eventually(lambda: all(each.acknowledged >= 20 for each in writers), within_seconds=60, what="the writes")

        for node in nodes:
            node.process.kill()
        for node, disk in zip(nodes, disks, strict=True):
            node.process.wait(30)
            (disk.inside / "control").write_bytes(b"never synced")
            disk.cut_power()
        for each in running:
            each.result()

        for node, disk in zip(nodes, disks, strict=True):
            disk.mount("a")
            control = disk.inside / "control"
            assert not control.exists() or control.read_bytes() != b"never synced", "the cut has lost nothing"
            node.launch()
        assert all(node.wait_ready() for node in nodes)
        for writer in writers:
            writer.check()
        for node in nodes:
            assert not re.search(r"(blob|shard|metadata)s?_(damaged|missing)", node.log_path.read_text())
