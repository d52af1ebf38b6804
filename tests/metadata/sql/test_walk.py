"""The walk through a tree of names gives the paths as a sorted list has them, from wherever it goes on."""

from collections.abc import Iterator

from hypothesis import given, settings
from hypothesis import strategies as st

from callfs import paths
from callfs.metadata.decisions.tree.lookup import new_directory
from callfs.metadata.sql.walk import Entry, walk, walk_all
from callfs.model import ROOT_INODE_ID, Inode

NAMES = st.text(alphabet="a!. ", min_size=1, max_size=3)
PATHS = st.lists(st.lists(NAMES, min_size=1, max_size=4).map(lambda names: "/" + "/".join(names)), max_size=12)


class Tree:
    """Names in a dict; a path is its own id. What others lie below is a directory."""

    def __init__(self, given_paths: list[str]) -> None:
        self.paths = {above for path in given_paths for above in (*paths.ancestors(path), path)} | {"/"}

    def entries(self, folder: str) -> list[Entry]:
        """What is in a folder, by name."""
        inside = [path for path in self.paths if path != "/" and paths.parent(path) == folder]
        return [
            Entry(paths.name(path), path, any(other.startswith(path + "/") for other in self.paths), None)
            for path in sorted(inside)
        ]

    def children(self, folder: str, after: str, limit: int) -> list[Entry]:
        """A page of them."""
        return [entry for entry in self.entries(folder) if entry.name > after][:limit]

    def named(self, folder: str, names: list[str]) -> list[Entry]:
        """Some of them."""
        return [entry for entry in self.entries(folder) if entry.name in names]

    def walked(self, top: str, after: str = "", deepest: int | None = None) -> list[str]:
        """The paths that the walk gives."""
        return [path for path, _ in walk(self.children, self.named, (top, top), after, deepest)]


@settings(derandomize=True, deadline=None, max_examples=60)
@given(PATHS, st.data())
def test_the_order_is_that_of_paths(given_paths: list[str], data: st.DataObject) -> None:
    """Wherever a page ended, the rest is what sorts after it; also when that path has gone since."""
    tree = Tree(given_paths)
    everything = sorted(tree.paths - {"/"})
    assert tree.walked("/") == everything
    gone = data.draw(PATHS)
    for after in (*everything, *gone):
        assert tree.walked("/", after) == [path for path in everything if path > after]


@settings(derandomize=True, deadline=None, max_examples=40)
@given(PATHS, st.integers(1, 4))
def test_depth_and_top(given_paths: list[str], deepest: int) -> None:
    """What is too deep is left out, and a walk through a folder stays in it."""
    tree = Tree(given_paths)
    everything = sorted(tree.paths - {"/"})
    shown = [path for path in everything if paths.depth(path) <= deepest]
    assert tree.walked("/", deepest=deepest) == shown
    for after in everything:
        assert tree.walked("/", after, deepest) == [path for path in shown if path > after]
    for top in everything:
        assert tree.walked(top) == [path for path in everything if path.startswith(top + "/")]


@settings(derandomize=True, deadline=None, max_examples=40)
@given(PATHS, st.one_of(st.none(), st.integers(1, 4)))
def test_folders_are_announced(given_paths: list[str], deepest: int | None) -> None:
    """A folder is the first of those that are announced just before it is read, and no folder comes unannounced."""
    tree = Tree(given_paths)
    announced, read = ["/"], []

    def children(folder: str, after: str, limit: int) -> list[Entry]:
        if after == "":
            read.append(folder)
        return tree.children(folder, after, limit)

    found = walk(children, tree.named, ("/", "/"), "", deepest, lambda folders: announced.append(next(folders)))
    assert [path for path, _ in found] == tree.walked("/", deepest=deepest)
    assert announced == read


LONG_NAMES = st.sampled_from(["a", "n" * 255, "n" * 254, "n" * 253 + "!", "é" * 127])
DEEP_PATHS = st.lists(LONG_NAMES, min_size=1, max_size=50).map(lambda names: "/" + "/".join(names))


@settings(derandomize=True, deadline=None, max_examples=15)
@given(st.lists(DEEP_PATHS, max_size=4))
def test_a_tree_of_any_depth(given_paths: list[str]) -> None:
    """Everything comes once, each folder before what is in it, and no path is much longer than a request's."""
    tree = Tree(given_paths)

    def below(path: str, folder: str) -> Iterator[Inode]:
        top = (path, "/" if folder == ROOT_INODE_ID else folder)
        for at, entry in walk(tree.children, tree.named, top, "", None):
            yield new_directory(at, entry.id, paths.parent(entry.id), "alice", 0)

    seen = ["/"]
    for inode in walk_all(below):
        assert inode.parent_id in seen
        assert paths.name(inode.path) == paths.name(inode.id)
        assert len(inode.path.encode()) <= paths.MAX_PATH_BYTES + 1 + paths.MAX_SEGMENT_BYTES
        seen.append(inode.id)
    assert sorted(seen) == sorted(tree.paths)


def test_large_folders_are_read_in_steps() -> None:
    """No more is asked for than a few steps ahead."""
    tree = Tree([f"/d/{number:03}" for number in range(300)])
    asked: list[int] = []

    def children(folder: str, after: str, limit: int) -> list[Entry]:
        asked.append(limit)
        return tree.children(folder, after, limit)

    found = walk(children, tree.named, ("/", "/"), "", None)
    assert [next(found)[0] for _ in range(11)][-1] == "/d/009"
    assert max(asked) <= 64
