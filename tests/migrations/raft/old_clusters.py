"""The Raft directories of the samples, as clusters in this process."""

import shutil
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

from twisted.internet import reactor

from callfs.metadata.raft.state_files import current_state
from tests.cluster.nodes import until
from tests.metadata.raft.cluster import TMPFS, MetadataCluster
from tests.support.archives import unpack
from tests.support.raft import Network

DATA = Path(__file__).parents[2] / "data"
SAMPLES = sorted(str(path.parent.relative_to(DATA)) for path in DATA.rglob("raft.tar.xz"))


def unpack_directories(sample, folder):
    """Put the Raft directory of each node of a sample into ``folder``, and return the names of the nodes."""
    unpack(DATA / sample / "raft.tar.xz", folder / "sample")
    names = []
    for log in sorted((folder / "sample").rglob("log.sqlite3")):
        names.append(log.relative_to(folder / "sample").parts[0])
        log.parent.rename(folder / names[-1])
    return names


def old_cluster(case, sample="format-7/plain"):
    """Return a cluster whose nodes have the files of a sample, and have not been started."""
    folder = Path(tempfile.mkdtemp(prefix="callfs-takeover-", dir=TMPFS))
    case.addCleanup(shutil.rmtree, folder)
    cluster = MetadataCluster(folder, 0, Network(reactor))
    case.addCleanup(cluster.stop)
    for name in unpack_directories(sample, folder):
        cluster.place(name)
    return cluster


def rows(directory):
    """Return all rows of a node's state, by table. The counter of its commits is the node's own."""
    with closing(sqlite3.connect(f"file:{current_state(directory)}?mode=ro", uri=True)) as connection:
        connection.execute("BEGIN")
        found = {}
        for (table,) in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
            columns = [
                each[1] for each in connection.execute(f"PRAGMA table_info({table})") if each[1] != "settled"
            ]
            found[table] = sorted(connection.execute(f"SELECT {', '.join(columns)} FROM {table}"), key=repr)
        return found


async def equal_rows(places):
    """Wait until some nodes have applied the same entries, check that they have the same rows, and return those."""
    for place in places:
        await place.store()

    def at_one_index():
        found = [rows(place.folder) for place in places]
        return found if len({each["raft_state"][0][1] for each in found}) == 1 else None

    first, *others = await until(at_one_index, "one applied index")
    for other in others:
        assert other == first
    return first
