"""On servers whose settings nobody has touched, one rollback undoes a laptop's damage on a nearly full disk."""

import json
import os
import shutil
from datetime import UTC, datetime

import pytest

from tests.manual.test_defaults import minimal_file, serve
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(300)

MIB = 1 << 20
MIN_FREE_BYTES = 1024 * MIB
"""The default of ``server.min_free_bytes``."""
PHOTOS = 30


def owner_of_callfs_serve(machine):
    node = serve(machine)
    return node, "files/config.yaml", node.owner, "/photos"


def user_added_to_the_minimal_file(machine):
    node = minimal_file(machine)
    key = machine.run("callfs user add dana -c config.yaml 2>/dev/null").strip()
    return node, "config.yaml", node.client(key), "/home/dana/photos"


@pytest.mark.parametrize("start", [owner_of_callfs_serve, user_added_to_the_minimal_file])
def test_one_rollback_returns_every_photo(new_machine, start):
    def codes():
        status = json.loads(machine.run(f"callfs status --json -c {config} 2>/dev/null || true"))
        return {each["code"] for each in status["findings"] if each["needs_action"]}

    machine = new_machine()
    machine.run(f"mount -t tmpfs -o size={MIN_FREE_BYTES + 90 * MIB} disk ~; cd")
    node, config, laptop, directory = start(machine)
    photos = {f"{directory}/{number:02}.jpg": os.urandom(MIB) for number in range(PHOTOS)}
    for path, content in photos.items():
        laptop.stored(path, content)
    room = shutil.disk_usage(machine.path(".")).free - MIN_FREE_BYTES
    machine.run(f"fallocate --length {room - (PHOTOS + 5) * MIB} ballast")
    assert not codes() & {"history_nearly_full", "history_blocks_writes"}
    before = datetime.now(UTC)

    assert {laptop.put(path, os.urandom(MIB)).status for path in photos} == {200}
    warned = eventually(lambda: codes() & {"history_nearly_full", "history_blocks_writes"}, within_seconds=90)
    assert warned == {"history_nearly_full"}
    answers = [laptop.put(path + suffix, os.urandom(MIB)) for suffix in (".locked", "") for path in photos]
    assert answers[PHOTOS - 1].refused(507, "INSUFFICIENT_STORAGE")
    assert b"are protected until they expire" in answers[PHOTOS - 1].body
    assert {each.status for each in answers} <= {200, 201, 507}
    eventually(lambda: "history_blocks_writes" in codes(), within_seconds=90)

    machine.run(f"export CALLFS_CLIENT_URL={node.url} CALLFS_CLIENT_KEY={laptop.key}")
    machine.run(f"callfs rollback {directory} --to {before.isoformat()}")
    assert [path for path, content in photos.items() if laptop.content(path) != content] == []
