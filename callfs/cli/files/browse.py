"""``callfs ls``, ``callfs tree`` and ``callfs cat``: list and read files on a server."""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice

import click

from callfs.cli.files.common import implied_option, json_option, long_line, print_entry, printable
from callfs.cli.files.failures import STATUS_HELP, Failures, attempt_all, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers, parse
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.trees import Item, walk
from callfs.cli.output import count_text, size_text
from callfs.client import Entry, NotADirectory
from callfs.client.parallel import IN_FLIGHT, ReadAhead

_AHEAD_BYTES = 256 * 1024
_MIDDLE, _LAST, _LINE, _SPACE = "├── ", "└── ", "│   ", "    "


@click.command(epilog=STATUS_HELP, context_settings={"help_option_names": ["--help"]})
@click.argument("paths", nargs=-1, metavar="[[NAME:]PATH]...")
@click.option("-l", "--long", "as_long", is_flag=True, help="Show mode, owner, size and modification time.")
@click.option("-r", "-R", "--recursive", is_flag=True, help="List subdirectories recursively.")
@implied_option("-a", "--all", help="Include names that start with a dot (always on).")
@click.option(
    "-h", "has_h", is_flag=True, help="With -l: show sizes with units (always on). Without -l: show this message."
)
@json_option
@click.pass_context
def ls(
    ctx: click.Context, paths: tuple[str, ...], as_long: bool, recursive: bool, has_h: bool, as_json: bool
) -> None:
    """List directories on a server. PATH defaults to the root and can contain the wildcards '*' and '?'."""
    if has_h and not as_long:
        click.echo(ctx.get_help())
        return

    def show(entry: Entry, path: str) -> None:
        if as_json:
            print_entry(entry)
            return
        name = printable(path) + ("/" if entry.is_directory and not path.endswith("/") else "")
        click.echo(long_line(entry, name) if as_long else name)

    with report_failures("ls") as failures:
        servers = Servers()
        remotes = servers.glob_all(paths or ("/",), failures, unique=False)

        def look_up(remote: RemotePath) -> tuple[RemoteTree, Item, Iterator[Entry]]:
            listed, root = servers.open_tree(remote, will_walk=recursive and len(remotes) > 1)
            entries = listed.client.list(remote.path)
            if root.is_directory and not recursive:
                entries = chain(list(islice(entries, 1)), entries)  # requests the first page
            return listed, root, entries

        for remote, (listed, root, entries) in attempt_all(look_up, remotes, failures.add):
            with failures.continuing(remote.path):
                assert root.entry is not None
                if not root.is_directory:
                    show(root.entry, root.entry.path if len(remotes) > 1 else root.entry.name)
                    continue
                if len(remotes) > 1 and not as_json:
                    click.echo(f"{printable(root.entry.path)}:")
                if not recursive:
                    for entry in entries:
                        show(entry, entry.name)
                    continue
                for item in listed.walk(root, failures.add, IN_FLIGHT):
                    if item.path and item.entry is not None:
                        show(item.entry, item.path)


@dataclass(frozen=True)
class _Branch:
    """
    A line of ``callfs tree``.

    :param prefix: the text before the name.
    :param indent: the start of the children's prefixes.
    """

    item: Item
    prefix: str = ""
    indent: str = ""
    depth: int = 0

    @property
    def path(self) -> str:
        return self.item.path


def _position(branch: _Branch) -> tuple[str, ...]:
    return tuple(branch.path.split("/"))


def _directories(branches: Sequence[_Branch]) -> list[_Branch]:
    return [branch for branch in branches if branch.item.is_directory]


@click.command(epilog=STATUS_HELP)
@click.argument("path", default="/", metavar="[[NAME:]PATH]")
@click.option("-d", "-L", "--depth", type=click.IntRange(1), help="Maximum depth to show.")
def tree(path: str, depth: int | None) -> None:
    """Show a directory on a server and its contents as a tree."""
    with report_failures("tree") as failures:
        remote = parse(path)
        listed = RemoteTree(Servers().client(remote), remote.path)
        root = listed.stat("")
        if not root.is_directory:
            raise NotADirectory(f"{remote.path} is a file; use 'callfs ls -l' to show it")

        def children(branch: _Branch) -> list[_Branch]:
            items = [] if branch.depth == depth else listed.children(branch.item)
            return [
                _Branch(item, branch.indent + prefix, branch.indent + indent, branch.depth + 1)
                for item in items
                for prefix, indent in [(_LAST, _SPACE) if item is items[-1] else (_MIDDLE, _LINE)]
            ]

        def on_error(error: Exception, branch: _Branch) -> None:
            failures.add(error, listed.locate(branch.path))

        directory_count = files = size = 0
        ahead = click.get_current_context().with_resource(ReadAhead(children, _directories, _position))
        for branch in walk(_Branch(root), ahead.children, on_error, key=_position):
            item = branch.item
            if not item.path:
                click.echo(printable(path))
            elif item.is_directory:
                click.echo(f"{branch.prefix}{printable(item.name)}/")
                directory_count += 1
            else:
                click.echo(f"{branch.prefix}{printable(item.name)}")
                files, size = files + 1, size + item.size
        directories = count_text(directory_count, "directory", "directories")
        click.echo(f"\n{directories}, {count_text(files, 'file')}, {size_text(size)}")


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
def cat(paths: tuple[str, ...]) -> None:
    """Concatenate files on a server and write them to standard output."""
    with report_failures("cat") as failures:
        servers = Servers()
        write_to_stdout(servers, servers.glob_all(paths, failures, unique=False), failures)


def write_to_stdout(servers: Servers, remotes: Sequence[RemotePath], failures: Failures) -> None:
    """Write the content of files to standard output."""

    def read_if_small(remote: RemotePath) -> bytes | None:
        # A large download is not left waiting for its turn, because the server would time out.
        with servers.client(remote).open(remote.path) as file:
            return file.readall() if file.entry.size <= _AHEAD_BYTES else None

    read_ahead = read_if_small if len(remotes) > 1 else lambda _: None
    for remote, content in attempt_all(read_ahead, remotes, failures.add):
        if content is not None:
            sys.stdout.buffer.write(content)
            continue
        with failures.continuing(remote.path), servers.client(remote).open(remote.path) as file:
            sys.stdout.buffer.writelines(iter(file.read1, b""))
    sys.stdout.buffer.flush()
