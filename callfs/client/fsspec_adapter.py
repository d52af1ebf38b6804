"""
The fsspec file system for ``callfs://SERVER/PATH``. fsspec finds it through an entry point.

The server's name stays in every path, as a bucket does in S3. One instance therefore serves all saved servers,
contains none of their keys, and cannot apply a path to the wrong server. Listings are not cached.
"""

import errno
import logging
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import cache, partial
from glob import escape, has_magic
from typing import Any
from unicodedata import normalize

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.implementations.local import make_path_posix
from fsspec.utils import isfilelike, other_paths, stringify_path

from callfs.client.appends import append
from callfs.client.bodies import Content, body_of
from callfs.client.client import Client
from callfs.client.errors import (
    ApiError,
    ContentChanged,
    FileAlreadyExists,
    FileNotFound,
    InvalidLogin,
    NotADirectory,
    NotAFile,
    PreconditionFailed,
    RangeNotSatisfiable,
)
from callfs.client.files import find
from callfs.client.fsspec_batches import Planner, descendants
from callfs.client.fsspec_files import Appender, CompressingWriter, Reader, Writer
from callfs.client.fsspec_transactions import ConcurrentTransaction
from callfs.client.local_modes import is_private_mode
from callfs.client.parallel import IN_FLIGHT, ReadAhead, run_all
from callfs.client.readers import DIRECTORY, KEEP, LOCAL, PRIVATE, SOURCE, directory_of
from callfs.client.servers import DEFAULT_NAME, NAME, Server, clean_key, find_login
from callfs.client.tree_copies import TreeCopy
from callfs.client.values import Entry
from callfs.runtime.file_status import exists, is_directory
from callfs.runtime.portable import WINDOWS, checked_path, local_os

Info = dict[str, Any]

_log = logging.getLogger("callfs.client")

_GENERIC_OPTIONS = {"anon", "asynchronous", "listings_expiry_time", "loop", "max_paths", "use_listings_cache"}
"""Options that libraries pass to any file system, and that mean nothing here. pandas retries with ``anon``."""
_WRITE_OPTIONS = {"content_type", "headers", "metadata", "private", "tags"}


class CallFSFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """
    The files of all servers that ``callfs login`` has saved. The parameters are those of the client.

    A path has the form ``SERVER/PATH``. The server ``default`` is that of :func:`callfs.client.connect` without a
    name. Further options are defaults for writes.

    With ``endpoint_url`` and ``key``, that server is ``default`` and the only one. ``ca_file`` names certificates
    to trust for it, in addition to the system's.

    Writes accept ``private``, ``content_type``, ``tags``, ``metadata`` and ``headers``.

    A file opens in the mode ``r``, ``w``, ``x`` or ``a``. Nothing is written if it is never closed, or is closed
    while an exception is being handled. An append rewrites the whole file, and concurrent appends are all kept.

    Paths are not percent-encoded. A path with ``*``, ``?`` or ``[`` is a pattern, except for the part that names an
    existing entry. A recursive operation fails at an unreadable directory.

    An operation on many entries works on 16 at once. After an error it starts no further entry. This includes the
    commit of a transaction, whose last file is published only after all others. A transaction includes the writes
    of all threads that use the instance.

    Between two servers, copies work but moves do not. Copies get their readers as with ``callfs cp``, and the
    logger ``callfs.client`` has the notices. A pickled instance contains ``key`` but no saved login, so Dask
    workers need one of the two.
    """

    protocol = "callfs"
    transaction_type = ConcurrentTransaction

    def __init__(
        self,
        *,
        endpoint_url: str | None = None,
        key: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        timeout_seconds: float = 60.0,
        patience_seconds: float = 60.0,
        **options: Any,
    ) -> None:
        if unknown := sorted(options.keys() - _GENERIC_OPTIONS - _WRITE_OPTIONS):
            raise TypeError(f"unknown storage option {unknown[0]}; specify a server with endpoint_url and key")
        super().__init__()
        self._server: Server | None = None
        if endpoint_url and key:
            self._server = Server(endpoint_url, clean_key(key), os.fspath(ca_file) if ca_file else None)
        elif (endpoint_url, key, ca_file) != (None, None, None):
            raise InvalidLogin("the storage options need both endpoint_url and key, or neither for a saved server")
        self._timeouts = {"timeout_seconds": timeout_seconds, "patience_seconds": patience_seconds}
        self._defaults = {name: value for name, value in options.items() if name in _WRITE_OPTIONS}
        self._clients: dict[Server, Client] = {}

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        # This is not parsed as a URL, because %, # and ? are ordinary characters in a name.
        server, *names = stringify_path(path).removeprefix("callfs://").split("/")
        return "/".join([server, *(name for name in names if name not in ("", "."))]) if server or names else ""

    def _locate(self, path: str) -> tuple[Client, str]:
        """Return the client for a path's server, and the path on that server."""
        name, _, rest = self._strip_protocol(path).partition("/")
        if self._server is not None and name != DEFAULT_NAME:
            raise ValueError(f"with endpoint_url, a path must start with callfs://default/, not callfs://{name}/")
        if NAME.fullmatch(name) is None:
            raise ValueError(
                "a CallFS path must start with the name of a server, as in callfs://default/data; "
                "save one with 'callfs login', or pass endpoint_url and key in storage_options"
            )
        # fsspec keeps an instance for the life of the process, during which the login can change.
        server = self._server or find_login("" if name == DEFAULT_NAME else name)
        if server not in self._clients:
            self._clients.setdefault(server, server.client(**self._timeouts))
        return self._clients[server], f"/{rest}"

    def _key(self, path: str) -> str:
        """Return the form of a path that orders concurrent changes. Two names can mean the same server."""
        return f"/{self._strip_protocol(path).partition('/')[2]}"

    def _in_order_of(self, paths: Sequence[str]) -> AbstractContextManager[None]:
        """Return a context for concurrent writes, which a transaction must record in the order of their paths."""
        return self.transaction.in_order_of(paths) if self._intrans else nullcontext()

    def _stat(self, path: str) -> Entry:
        client, remote = self._locate(path)
        return client.stat(remote)

    def _describe(self, path: str, entry: Entry) -> Info:
        """Return the description of an entry that is on the same server as a path."""
        if ".." in entry.path.split("/"):  # get() derives local paths from these names
            raise ValueError(f"the path {entry.path} must not contain '..'")
        if "//" in entry.path:
            raise ValueError(f"the path {entry.path} must not contain an empty name")
        return {
            "name": self._strip_protocol(path).partition("/")[0] + entry.path.rstrip("/"),
            "type": "directory" if entry.is_directory else "file",
            "size": entry.size,
            "mtime": entry.mtime.timestamp(),
            "mode": entry.mode,
            "owner": entry.owner,
            "etag": entry.etag,
        }

    def info(self, path: str, **_: Any) -> Info:
        """Describe a file or directory."""
        return self._describe(path, self._stat(path))

    def _type(self, path: str) -> str | None:
        # The inherited checks would take an outage or a refused key for a missing file.
        try:
            return str(self.info(path)["type"])
        except FileNotFound:
            return None

    def exists(self, path: str, **_: Any) -> bool:
        """Return whether a path exists."""
        return self._type(path) is not None

    def isdir(self, path: str) -> bool:
        """Return whether a path is a directory."""
        return self._type(path) == "directory"

    def isfile(self, path: str) -> bool:
        """Return whether a path is a file."""
        return self._type(path) == "file"

    def modified(self, path: str) -> datetime:
        """Return the modification time."""
        return self._stat(path).mtime

    def sizes(self, paths: Iterable[str]) -> list[int]:
        """Return the sizes of files."""
        return list(run_all(self.size, list(paths)))

    def du(
        self, path: str, total: bool = True, maxdepth: int | None = None, withdirs: bool = False, **options: Any
    ) -> Any:
        """Return the total size of a tree's files, or the size of each."""
        found = self.find(path, maxdepth, withdirs, detail=True, **options)
        sizes = {name: (info or self.info(name))["size"] for name, info in found.items()}
        return sum(sizes.values()) if total else sizes

    def ls(self, path: str, detail: bool = True, _ahead: ReadAhead[Info] | None = None, **_: Any) -> list[Any]:
        """
        List a directory, or a file by itself.

        :param _ahead: the listings of the :meth:`walk` that makes this call.
        """
        if _ahead is not None:
            return list(_ahead.children({"name": path}))
        client, remote = self._locate(path)
        try:
            found = [self._describe(path, entry) for entry in client.list(remote)]
        except NotADirectory:
            found = [self.info(path)]
        return found if detail else [each["name"] for each in found]

    def walk(self, path: str, maxdepth: int | None = None, topdown: bool = True, **options: Any) -> Any:
        """Walk a tree. By default only a missing directory is omitted, so that no result is silently incomplete."""
        options = {"on_error": _raise_unless_missing, **options}
        if "_ahead" in options:  # fsspec calls this method for each subdirectory
            yield from super().walk(path, maxdepth, topdown, **options)
            return
        end = None if maxdepth is None else self._strip_protocol(path).count("/") + maxdepth

        def directories(listing: Sequence[Info]) -> list[Info]:
            found = [each for each in listing if each["type"] == "directory"]
            return [each for each in found if end is None or each["name"].count("/") < end]

        with ReadAhead(
            lambda each: self.ls(each["name"]), directories, lambda each: tuple(each["name"].split("/"))
        ) as ahead:
            yield from super().walk(path, maxdepth, topdown, _ahead=ahead, **options)

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **options: Any
    ) -> Any:
        """List the files of a tree, with one request for every 1,000 entries and for each empty directory."""
        if "on_error" in options or (maxdepth is not None and maxdepth < 1):
            return super().find(path, maxdepth, withdirs, detail, **options)
        path = self._strip_protocol(path)
        client, remote = self._locate(path)
        entries = descendants(client, remote, maxdepth)
        infos = (self._describe(path, entry) for entry in entries if withdirs or not entry.is_directory)
        found = {info["name"]: info for info in infos}
        if withdirs or not found:
            with suppress(FileNotFound):
                top = self.info(path)
                if withdirs or top["type"] == "file":
                    found[top["name"]] = top
        return dict(sorted(found.items())) if detail else sorted(found)

    def mkdir(self, path: str, create_parents: bool = True, *, private: bool = False, mode: int = 0o777) -> None:
        """Create a directory that does not exist yet. A mode that does not let others read makes it private."""
        private = private or is_private_mode(stat.S_IFDIR | mode)
        client, remote = self._locate(path)
        if not create_parents:
            client.stat(remote.rpartition("/")[0])
        if remote == "/" or not client.mkdir(remote, private=private):
            raise FileAlreadyExists(f"{remote} already exists")

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Create a directory and its parents."""
        try:
            self.mkdir(path)
        except FileAlreadyExists:
            if not (exist_ok and self.isdir(path)):
                raise

    def rmdir(self, path: str) -> None:
        """Delete an empty directory."""
        client, remote = self._locate(path)
        if not client.stat(remote).is_directory:
            raise NotADirectory(f"{remote} is not a directory")
        client.remove(remote)

    def _rm(self, path: str) -> None:
        client, remote = self._locate(path)
        client.remove(remote)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Delete files or trees. The server deletes a tree in one step, so that it can be restored in one."""
        is_whole_tree = recursive and maxdepth is None

        def remove(each: str) -> None:
            client, remote = self._locate(each)
            client.remove(remote, recursive=is_whole_tree)

        if is_whole_tree:
            paths = _outermost(self.expand_path(path))
        else:
            paths = self.expand_path(path, recursive, maxdepth)[::-1]
        list(run_all(remove, paths, paths=lambda each: [self._key(each)]))

    def touch(self, path: str, truncate: bool = True, **options: Any) -> None:
        """Create an empty file, or set the modification time of an existing one."""
        client, remote = self._locate(path)
        if not truncate and client.exists(remote):
            client.change(remote, mtime=datetime.now(UTC))
        else:
            self.pipe_file(path, b"", "overwrite" if truncate else "create", **options)

    def _is_pattern(self, path: str) -> bool:
        """Return whether a path is a glob pattern. The name of an existing entry never is."""
        return has_magic(path) and not self.exists(path)

    def glob(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        """Find the matches of a pattern. Its leading directories are names as far as they exist."""
        pattern = directory = self._strip_protocol(path)
        while has_magic(directory := directory.rpartition("/")[0]):
            if self.exists(directory):
                return super().glob(escape(directory) + pattern[len(directory) :], maxdepth, **options)
        return super().glob(path, maxdepth, **options)

    def expand_path(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> list[str]:
        """Return the paths that names and patterns stand for, with their descendants if ``recursive`` is set."""
        return sorted(self._expand(path, recursive, maxdepth))

    def _expand(self, path: Any, recursive: bool, maxdepth: int | None) -> dict[str, Info]:
        """Like :meth:`expand_path`, but with the description of each path. It is empty unless it was listed."""
        found: dict[str, Info] = {}
        trees: list[tuple[str, int | None]] = []
        for each in self._strip_protocol([path] if isinstance(path, str | os.PathLike) else list(path)):
            is_pattern = self._is_pattern(each)
            depth = maxdepth - 1 if is_pattern and maxdepth is not None else maxdepth
            matches = self.glob(each, maxdepth=maxdepth, detail=True) if is_pattern else {each: {}}
            for match, info in matches.items():
                if recursive and depth != 0 and info.get("type") != "file":
                    trees.append((match, depth))
                else:
                    found[match] = info
        for tree in run_all(lambda each: self.find(*each, withdirs=True, detail=True), trees):
            found |= tree
        if not found:
            raise FileNotFound(f"nothing matches {path}")
        return found

    def _pair_up(
        self, source: Any, target: Any, isdir: Callable[[str], bool], recursive: bool, maxdepth: int | None
    ) -> tuple[Any, Any]:
        """Expand a source that only looks like a pattern. fsspec would take its target for a directory."""
        if not (isinstance(source, str) and isinstance(target, str) and has_magic(source) and self.exists(source)):
            return source, target
        planner = Planner(self, self._expand)
        sources = planner.expand_path(source, recursive, maxdepth)
        if not recursive or maxdepth is not None:
            sources = [each for each in sources if not planner.isdir(each)]
        into = (target.endswith("/") or isdir(target)) and not source.endswith("/")
        return sources, other_paths(sources, target, exists=into) if sources else []

    def copy(
        self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any
    ) -> None:
        """Copy files or trees."""
        is_whole_tree = recursive and maxdepth is None and options.keys() <= {"on_error"}
        if (
            is_whole_tree
            and isinstance(path1, str)
            and isinstance(path2, str)
            and self._copy_on_server(path1, path2)
        ):
            return
        planner = Planner(self, self._expand)
        planner.copy(*self._pair_up(path1, path2, self.isdir, recursive, maxdepth), recursive, maxdepth)
        on_error = options.pop("on_error", None) or ("ignore" if recursive else "raise")
        self._copy_all(planner.pairs, set(), on_error, **options)

    def _copy_all(
        self, pairs: Sequence[tuple[str, str]], closed: set[tuple[Client, str]], on_error: str, **options: Any
    ) -> None:
        """Copy each source to its target. Unless ``on_error`` is ``raise``, a missing source is skipped."""
        ignored = () if on_error == "raise" else (FileNotFoundError,)

        def copy(pair: tuple[str, str]) -> None:
            with suppress(*ignored):
                self.cp_file(*pair, _closed=closed, **options)

        list(run_all(copy, pairs, paths=lambda pair: map(self._key, pair)))

    def _copy_on_server(self, path1: str, path2: str) -> bool:
        """Have the server copy a directory to a new path. Return false if it must be copied file by file."""
        (origin, source), (client, target) = self._locate(path1), self._locate(path2)
        if origin is not client or not self.isdir(path1):
            return False
        if not path1.endswith("/") and (path2.endswith("/") or self.isdir(path2)):
            target = f"{target.rstrip('/')}/{source.rpartition('/')[2]}"
        if target.startswith(f"{source.rstrip('/')}/") or client.exists(target):
            return False
        intent, copy = client._copy_intent(source, target), TreeCopy(client, source, target)
        start = partial(copy.start, SOURCE, stop_on_error=True, jobs=IN_FLIGHT)
        try:
            is_started = start()
        except FileNotFound:
            client.mkdir(directory_of(target))
            is_started = start()
        if not is_started:
            return False
        result = copy.wait()
        if result.is_unfinished:
            sources, top = self.expand_path(path1, recursive=True), self._strip_protocol(path1)
            targets = [top.removesuffix(source) + target + each.removeprefix(top) for each in sources]
            self._copy_all(
                list(zip(sources, targets, strict=True)), {(client, each) for each in result.private}, "ignore"
            )
        elif result.problems:
            raise result.problems[0][1]
        if result.private:
            _report(client, result.private[0], is_private=True, more=result.private_count - 1)
        if intent == SOURCE and target not in result.private:
            _report(client, target, is_private=False)
        return True

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Download files or trees."""
        lpath = stringify_path(lpath)
        lpath = make_path_posix(lpath) if WINDOWS and isinstance(lpath, str) else lpath
        pairs = self._pair_up(rpath, lpath, is_directory, recursive, maxdepth)
        planner = Planner(self, self._expand)
        planner.get(*pairs, recursive, maxdepth=maxdepth)
        ancestor = cache(Client.stat)
        root = lpath if isinstance(lpath, str) else None  # the caller may choose an alias
        spellings: dict[str, Any] = {}

        def get_file(source: str, target: Any, callback: Any) -> None:
            if (first := spellings.setdefault(_local_key(target), target)) != target and _is_alias(target):
                raise FileExistsError(errno.EEXIST, f"this disk cannot tell the name from {first}", target)
            self.get_file(source, _checked_target(lpath, target), callback=callback, _ancestor=ancestor, **options)
            # A download checks the name of a file. The entries of a directory wait for this check.
            if WINDOWS and _local_key(target) != _local_key(root) and _is_short_alias_of_directory(target):
                problem = "Windows takes this name for the short alias of another directory; rename one"
                raise FileExistsError(errno.EEXIST, problem, target)

        self._transfer_all(get_file, planner.pairs, callback, _local_key)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Upload files or trees."""
        planner = Planner(self, self._expand)
        planner.put(lpath, rpath, recursive, maxdepth=maxdepth)
        with self._in_order_of([target for _, target in planner.pairs]):
            self._transfer_all(partial(self.put_file, **options), planner.pairs, callback, self._key)

    def _transfer_all(
        self,
        transfer: Callable[..., None],
        pairs: Sequence[tuple[str, str]],
        callback: Any,
        key: Callable[[str], str],
    ) -> None:
        """Transfer each source to its target, and a directory before its entries, because it may be private."""

        def run(pair: tuple[str, str]) -> None:
            with callback.branched(*pair) as child:
                transfer(*pair, callback=child)

        callback.set_size(len(pairs))
        list(callback.wrap(run_all(run, pairs, paths=lambda pair: [key(pair[1])])))

    def cp_file(self, path1: str, path2: str, *, _closed: set[tuple[Client, str]] | None = None) -> None:
        """
        Copy a file. Within one server, the content does not pass through this machine.

        :param _closed: the private directories that :meth:`copy` has created. They protect their entries.
        """
        (origin, source), (client, target) = self._locate(path1), self._locate(path2)
        entry, above = origin.stat(source), directory_of(target)
        closed = set() if _closed is None else _closed
        while above != "/" and (client, above) not in closed:
            above = directory_of(above)
        if above != "/" and origin is client:
            if entry.is_directory:
                client.mkdir(target, private=entry.is_private, if_private=above)
            else:
                client.copy(source, target, overwrite=True, readers=KEEP, if_private=above)
            return
        intent = client._copy_intent(source, target) if origin is client else None
        if intent is None:
            intent = PRIVATE if origin._is_copy_private(entry, target if origin is client else None) else KEEP
        if entry.is_directory:
            if self._copy_directory(path2, intent):
                closed.add((client, target))
            return
        if origin is client:
            is_private = client.copy(source, target, overwrite=True, readers=SOURCE).readers != DIRECTORY
        else:
            is_private = intent == PRIVATE
            client.copy_from(origin, source, target, private=is_private)
        if intent != KEEP:
            _report(client, target, is_private)

    def _copy_directory(self, path: str, intent: str) -> bool:
        """Create the empty copy of a directory, unless it exists. Return whether it is new and private."""
        if self.isdir(path):
            return False
        if intent == KEEP:
            self.mkdir(path)
            return False
        client, remote = self._locate(path)
        if intent == LOCAL:
            is_private = client._mkdir_from_closed(remote)
        else:
            is_private = intent == PRIVATE
            self.mkdir(path, private=is_private)
        _report(client, remote, is_private)
        return is_private

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Rename files or trees on their server. A pattern matches directories only if ``recursive`` is set."""
        if maxdepth is not None:
            raise NotImplementedError("a directory is moved as a whole; omit maxdepth")
        moves = [
            (*self._locate(source), *self._locate(target))
            for source, target in self._moves(path1, path2, recursive)
        ]
        if any(origin is not client for origin, _, client, _ in moves):
            raise OSError(errno.EXDEV, f"cannot move {path1} to another server; copy it, then delete it")
        if len({move[2:] for move in moves}) < len(moves):
            raise FileAlreadyExists(f"several entries would get the same name in {path2}; move them separately")
        order = {(client, source): index for index, (client, source, _, _) in enumerate(moves)}
        for index, (client, _, _, target) in enumerate(moves):
            if order.get((client, target), index) > index:
                raise FileAlreadyExists(f"{target} would be replaced before it is moved; move it first")

        def move(each: tuple[Client, str, Client, str]) -> None:
            client, source, _, target = each
            if source != target:
                moved = client.move_and_report(source, target, overwrite=not client.stat(source).is_directory)
                if moved.links_ended:
                    _log.warning("%s: the links to the replaced file have ended (%d)", target, moved.links_ended)

        list(run_all(move, moves, paths=lambda each: (each[1], each[3])))

    def _moves(self, source: Any, target: Any, recursive: bool) -> list[tuple[str, str]]:
        """Return each entry to rename with its new path, which is where :meth:`copy` would put it."""
        if isinstance(target, list):
            return list(zip(source, target, strict=True))
        source, target = stringify_path(source), stringify_path(target)
        if not isinstance(source, str):
            sources = _outermost(self.expand_path(source))
        elif self._is_pattern(source):
            root = self._strip_protocol(source).removesuffix("/**")  # which this pattern matches too
            planner = Planner(self, self._expand)
            matches = [each for each in planner.expand_path(source) if each != root]
            sources = _outermost([each for each in matches if recursive or not planner.isdir(each)])
            targets = other_paths(sources, target, exists=len(sources) == 1) if sources else []
            return list(zip(sources, targets, strict=True))
        elif self._strip_protocol(source) == self._strip_protocol(target) or not (
            target.endswith("/") or self.isdir(target)
        ):
            return [(source, target)]
        else:
            sources = self.ls(source, detail=False) if source.endswith("/") else [self._strip_protocol(source)]
        return [(each, f"{target}/{each.rpartition('/')[2]}") for each in sources]

    def cat(self, path: Any, recursive: bool = False, on_error: str = "raise", **options: Any) -> Any:
        """Read one file, or several into a dictionary. ``on_error`` can also be ``return`` or ``omit``."""
        paths = self.expand_path(path, recursive, **options)
        if not isinstance(path, list) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], **options)
        contents = run_all(lambda each: self._try_cat(on_error == "raise", each, **options), paths)
        return {
            name: content
            for name, content in zip(paths, list(contents), strict=True)
            if on_error == "return" or not isinstance(content, Exception)
        }

    def cat_ranges(
        self, paths: Any, starts: Any, ends: Any, max_gap: Any = None, on_error: str = "return", **options: Any
    ) -> list[bytes | Exception]:
        """Read one range of each file. A single start or end applies to all."""
        if max_gap is not None:
            raise NotImplementedError("ranges are not merged; omit max_gap")
        if not isinstance(paths, list):
            raise TypeError(f"paths must be a list, not {type(paths).__name__}")
        starts, ends = (each if isinstance(each, list) else [each] * len(paths) for each in (starts, ends))
        ranges = list(zip(paths, starts, ends, strict=True))
        return list(run_all(lambda each: self._try_cat(on_error != "return", *each, **options), ranges))

    def _try_cat(self, raises: bool, *arguments: Any, **options: Any) -> bytes | Exception:
        try:
            return self.cat_file(*arguments, **options)
        except Exception as error:
            if raises:
                raise
            return error

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        """Read a file, or exactly one range of it. A negative offset counts from the end."""
        client, remote = self._locate(path)
        start, etag = start or 0, None
        if start < 0 or (end or 0) < 0:
            entry = client.stat(remote)
            start, end, _step = slice(start, end).indices(entry.size)
            etag = entry.etag
        try:
            with client._open(remote, None, start, None if end is None else max(start, end), etag) as file:
                if file.position != start and file.entry.size:
                    file.seek(start)  # a proxy has ignored the range
                return file.read(-1 if end is None else max(0, end - start))
        except RangeNotSatisfiable:
            return b""
        except PreconditionFailed as error:
            raise ContentChanged(f"{remote} was modified while it was being read") from error

    def pipe(self, path: Any, value: Any = None, **options: Any) -> None:
        """Write one file, or the files of a dictionary."""
        if not isinstance(path, dict):
            super().pipe(path, value, **options)
            return

        def write(name: str) -> None:
            self.pipe_file(self._strip_protocol(name), path[name], **options)

        with self._in_order_of(list(path)):
            list(run_all(write, list(path), paths=lambda name: [self._key(name)]))

    def pipe_file(self, path: str, value: Content, mode: str = "overwrite", **options: Any) -> None:
        """Write a file in one step, or at the end of the current transaction."""
        if mode == "append":
            with self.open(path, "ab", **options) as file:
                file.writelines(body_of(value))
            return
        client, remote = self._locate(path)
        with _writing(remote, mode) as overwrite:
            if self._intrans:
                with self.open(path, "wb" if overwrite else "xb", **options) as file:
                    file.write(value)
            else:
                client.write(remote, value, overwrite=overwrite, **_write_options(self._defaults | options))

    def put_file(
        self, lpath: str, rpath: str, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any
    ) -> None:
        """Upload a file. See :meth:`callfs.client.Client.upload`."""
        if mode == "append" and not is_directory(lpath):  # in a transaction, fsspec would overwrite the file
            raise NotImplementedError(f"cannot upload {rpath} in mode append; open it in mode ab")
        options = self._defaults | options
        is_closed = is_private_mode(local_os.stat(lpath).st_mode) and "private" not in options
        if is_directory(lpath):
            if is_closed:
                self._copy_directory(rpath, LOCAL)
            else:
                self._ensure_directory(rpath, options.get("private", False))
            return
        client, remote = self._locate(rpath)
        readers = LOCAL if is_closed and not self.exists(rpath) else None
        if self._intrans:
            super().put_file(lpath, rpath, callback, mode, readers=readers, **options)
            return
        callback.set_size(os.path.getsize(lpath))
        options = _write_options(options)
        with _writing(remote, mode) as overwrite:
            stored = client.upload(
                lpath, remote, overwrite=overwrite, readers=readers, progress=callback.relative_update, **options
            )
        if readers is not None:
            _report(client, remote, stored.readers != DIRECTORY)

    def _ensure_directory(self, path: str, private: bool) -> None:
        """Create a directory unless it exists, normally with one request."""
        client, remote = self._locate(path)
        if remote == "/" or (private and self.isdir(path)):
            return
        try:
            client.mkdir(remote, private=private)
        except ApiError:
            # The user may be allowed to write only further down. A private directory may lack its mode.
            if private or not self.isdir(path):
                raise

    def get_file(
        self,
        rpath: str,
        lpath: Any = None,
        callback: Any = DEFAULT_CALLBACK,
        outfile: Any = None,
        *,
        _ancestor: Callable[[Client, str], Entry] = Client.stat,
        **_: Any,
    ) -> None:
        """
        Download a file. See :meth:`callfs.client.Client.download`.

        :param _ancestor: looks up a directory. :meth:`get` does that once for all of its entries.
        """
        if outfile is not None or isfilelike(lpath):
            super().get_file(rpath, lpath, callback, outfile)
            return
        client, remote = self._locate(rpath)
        entry = client.stat(remote)
        private = client._is_copy_private(entry, None, partial(_ancestor, client))
        if entry.is_directory:
            local_os.makedirs(lpath, 0o700 if private else 0o777, exist_ok=True)
        else:
            os.makedirs(os.path.dirname(lpath) or ".", exist_ok=True)
            callback.set_size(entry.size)
            client.download(remote, lpath, private=private, progress=callback.relative_update)

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a file in the mode ``r``, ``w``, ``x`` or ``a``."""
        if mode not in ("wb", "xb", "ab") or (codec := get_compression(path, compression)) is None:
            return super().open(path, mode, block_size, cache_options, compression, **options)
        writer = super().open(path, mode, **options)
        return CompressingWriter(writer, compr[codec](writer, mode="w"))

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **options: Any) -> Reader | Writer:
        client, remote = self._locate(path)
        if mode == "rb":
            entry = client.stat(remote)
            if options.get("etag", entry.etag) != entry.etag:
                raise ContentChanged(f"{remote} was modified while it was being read")
            reader = Reader(self, path, client._open_entry(entry), **options)
            reader.details = self._describe(path, entry)
            return reader
        if mode == "ab":
            existing = find(client, remote)
            if existing is not None and existing.is_directory:
                raise NotAFile(f"{remote} is a directory")
            add = partial(append, client, remote, **_write_options(self._defaults | options))
            return Appender(path, add, autocommit, existing.size if existing else 0)
        if mode not in ("wb", "xb"):
            raise NotImplementedError(
                f"cannot open {path} in mode {mode}: a file is written as a whole; use r, w, x or a"
            )
        if mode == "xb" and client.exists(remote):
            raise FileAlreadyExists(f"{remote} already exists")
        readers = options.pop("readers", None)
        options = _write_options(self._defaults | options)

        def publish(content: Content) -> None:
            with _writing(remote, "create" if mode == "xb" else "overwrite") as overwrite:
                stored = client.write(remote, content, overwrite=overwrite, readers=readers, **options)
            if readers is not None:
                _report(client, remote, stored.readers != DIRECTORY)

        return Writer(path, publish, autocommit)


def _checked_target(requested: Any, target: Any) -> Any:
    """Check the names that fsspec has appended to the caller's local path, because they come from the server."""
    if not isinstance(requested, str):
        return target
    root = make_path_posix(requested).rstrip("/")
    return checked_path(f"{root}/", target[len(root) + 1 :]) if target.startswith(f"{root}/") else target


def _is_alias(target: Any) -> bool:
    """Return whether a local path leads to an entry that its directory lists under another name."""
    if not _local_key(target) or not exists(target):
        return False
    directory, name = os.path.split(os.path.abspath(target))
    return name not in os.listdir(directory)


def _is_short_alias_of_directory(target: Any) -> bool:
    if not _local_key(target) or not is_directory(target):
        return False
    directory, name = os.path.split(os.path.abspath(target))
    return "~" in name and name.casefold() not in map(str.casefold, os.listdir(directory))


def _local_key(path: Any) -> str:
    """Return the form of a local target that orders concurrent downloads. The file system may ignore case."""
    if isfilelike(path) or path is None:
        return ""
    return normalize("NFD", os.path.abspath(path)).casefold().replace(os.sep, "/")


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFound):
        raise error


def _report(client: Client, path: str, is_private: bool, more: int = 0) -> None:
    """
    Log who can read a copy whose source others could not read, unless its directory has no other readers.

    This is not a Python warning, which a program's filters could turn into an error after a successful write.

    :param more: the number of further private copies.
    """
    readers = ", ".join(client._other_readers(directory_of(path)))
    if readers and is_private:
        _log.warning("%s is private, so %s cannot read it; 'callfs chmod o+r' shares it", path, readers)
        if more:
            _log.warning("further private copies in the same tree: %d", more)
    elif readers:
        _log.warning(
            "%s has the readers of its directory, so %s can read it; 'callfs chmod o-r' makes it private",
            path,
            readers,
        )


def _outermost(paths: list[str]) -> list[str]:
    """Return the paths that are not below another one."""
    known = set(paths)
    return [path for path in paths if not any(path[:end] in known for end, c in enumerate(path) if c == "/")]


def _write_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options of a write for the client, without those that tune fsspec's own buffers."""
    if unknown := sorted(options.keys() - _WRITE_OPTIONS - {"block_size", "cache_options", "cache_type"}):
        raise TypeError(f"unknown option {unknown[0]}; a write accepts {', '.join(sorted(_WRITE_OPTIONS))}")
    return {name: value for name, value in options.items() if name in _WRITE_OPTIONS}


@contextmanager
def _writing(path: str, mode: str) -> Iterator[bool]:
    """Yield whether a mode of fsspec overwrites a file, and report an existing file as fsspec expects."""
    if mode not in ("overwrite", "create"):
        raise NotImplementedError(f"cannot write {path} in mode {mode}; use overwrite or create")
    try:
        yield mode == "overwrite"
    except PreconditionFailed as error:
        if mode == "overwrite":
            raise
        raise FileAlreadyExists(f"{path} already exists", status=error.status) from error
