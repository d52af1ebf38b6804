"""``callfs ls``, ``callfs tree`` and ``callfs cat``: list and read files on a server."""

from __future__ import annotations

import shutil
import sys

import click

from callfs.cli.files.common import json_option, local_time, print_entry, printable
from callfs.cli.files.failures import STATUS_HELP, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers, parse
from callfs.cli.files.trees import warn_if_unreadable
from callfs.cli.output import count_text, size_text
from callfs.client import Entry

_MIDDLE, _LAST, _LINE, _SPACE = "├── ", "└── ", "│   ", "    "


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, metavar="[[NAME:]PATH]...")
@click.option("-l", "--long", "as_long", is_flag=True, help="Show mode, owner, size and modification time.")
@click.option("-r", "-R", "--recursive", is_flag=True, help="List subdirectories recursively.")
@json_option
def ls(paths: tuple[str, ...], as_long: bool, recursive: bool, as_json: bool) -> None:
    """List directories on a server. PATH defaults to the root and can contain the wildcards '*' and '?'."""

    def show(entry: Entry, path: str) -> None:
        if as_json:
            print_entry(entry)
            return
        name = printable(path) + ("/" if entry.is_directory and not path.endswith("/") else "")
        if as_long:
            size = "" if entry.is_directory else size_text(entry.size)
            name = f"{entry.mode:04o}  {printable(entry.owner):8}  {size:>10}  {local_time(entry.mtime)}  {name}"
        click.echo(name)

    with report_failures("ls") as failures:
        servers = Servers()
        remotes = [found for text in paths or ("/",) for found in servers.glob(parse(text))]
        for remote in remotes:
            client = servers.client(remote)
            entry = client.stat(remote.path)
            if not entry.is_directory:
                show(entry, entry.path if len(remotes) > 1 else entry.name)
                continue
            start = len(entry.path.rstrip("/")) + 1
            if len(remotes) > 1 and not as_json:
                click.echo(f"{printable(entry.path)}:")
            for each in client.list(remote.path, recursive=recursive):
                show(each, each.path[start:])
                if recursive:
                    warn_if_unreadable(client, each, failures.add)


@click.command(epilog=STATUS_HELP)
@click.argument("path", default="/", metavar="[[NAME:]PATH]")
@click.option("-d", "--depth", type=click.IntRange(1), help="Maximum depth to show.")
def tree(path: str, depth: int | None) -> None:
    """Show a directory on a server and its contents as a tree."""
    with report_failures("tree"):
        servers = Servers()
        remote = parse(path)
        click.echo(printable(path))
        directory_count, files, size = _print_tree(servers, remote, "", depth)
        directories = count_text(directory_count, "directory", "directories")
        click.echo(f"\n{directories}, {count_text(files, 'file')}, {size_text(size)}")


def _print_tree(servers: Servers, remote: RemotePath, indent: str, depth: int | None) -> tuple[int, int, int]:
    """Print the contents of a directory. Return the number of directories, the number of files, and their size."""
    entries = sorted(servers.client(remote).list(remote.path), key=lambda entry: entry.name)
    directory_count = files = size = 0
    for entry in entries:
        last = entry is entries[-1]
        click.echo(
            f"{indent}{_LAST if last else _MIDDLE}{printable(entry.name)}{'/' if entry.is_directory else ''}"
        )
        if not entry.is_directory:
            files, size = files + 1, size + entry.size
            continue
        directory_count += 1
        if depth is None or depth > 1:
            child_indent = indent + (_SPACE if last else _LINE)
            totals = _print_tree(
                servers, RemotePath(remote.server, entry.path), child_indent, None if depth is None else depth - 1
            )
            directory_count, files, size = directory_count + totals[0], files + totals[1], size + totals[2]
    return directory_count, files, size


@click.command(epilog=STATUS_HELP)
@click.argument("paths", nargs=-1, required=True, metavar="[NAME:]PATH...")
def cat(paths: tuple[str, ...]) -> None:
    """Concatenate files on a server and write them to standard output."""
    with report_failures("cat"):
        servers = Servers()
        for text in paths:
            for remote in servers.glob(parse(text)):
                with servers.client(remote).open(remote.path) as file:
                    shutil.copyfileobj(file, sys.stdout.buffer, 256 * 1024)
        sys.stdout.buffer.flush()
