"""Compares the server's CPU time for a small GET with a token and with its signing key. Lower is better."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave
from benchmarks.servers import USER, daemon
from benchmarks.wrk import LoadGenerator
from tests.support.tokens import KEY_SECRET, sign, signing_key

_FILES = 5000
_CUSTOMERS = 200


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Read files of 1 KiB. The tokens for single files outnumber the cache, so each request verifies one."""
    with daemon(directory / "node", {"auth": {"key_secret": KEY_SECRET}}) as (node, _):
        load = LoadGenerator(node)
        load.get(1, files=_FILES)
        key = signing_key(node.client(USER), path="/read")
        paths = [f"/read/{number:04}" for number in range(_FILES)]
        token = partial(sign, key, ops=["read"], max_size=None, max_age=600)
        tokens = [token("/read/", sub=f"customer-{number}") for number in range(_CUSTOMERS)]
        pairs = [(path, tokens[number % _CUSTOMERS]) for number, path in enumerate(paths)]
        loads = {
            "key": [(f"/v1/files{path}", key) for path in paths],
            "token in the URL": [(f"/t/{each}/v1/files{path}", "") for path, each in pairs],
            "token in the header": [(f"/v1/files{path}", each) for path, each in pairs],
            "new token each time": [(f"/t/{token(path)}/v1/files{path}", "") for path in paths],
        }
        runs = interleave(
            scale.load_rounds, {name: partial(load.get_each, each, 1) for name, each in loads.items()}
        )
        costs = {name: [run.server_microseconds for run in each] for name, each in runs.items()}
        baseline = costs.pop("key")
        for name, each in costs.items():
            yield compare(f"CPU per 1 KiB GET, {name}", (each, baseline), "µs", "key")
        with closing(sqlite3.connect(node.database)) as database:
            written = []
            for _ in range(scale.rounds):
                before = database.execute("PRAGMA data_version").fetchone()
                load.get_each(loads["new token each time"], 1)
                written.append(database.execute("PRAGMA data_version").fetchone() != before)
        detail = f"of {len(written)}; the node's heartbeat also commits"
        yield Figure("Rounds with tokens and no commit", written.count(False), detail, "rounds")
