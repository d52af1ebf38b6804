"""Finds out where the running program is installed, and whether a service may run it."""

import os
import re
import shlex
import shutil
import stat
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import callfs
from callfs.cli.build_stamp import Build, read_build
from callfs.cli.version import TREE_MARK
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import exists

TREES = Path("/opt/callfs")
"""Has one tree for each self-contained file that root has run. The file's header unpacks it."""
CURRENT, PREVIOUS = TREES / "current", TREES / "previous"
COMMAND = Path("/usr/local/bin/callfs")

_HIDDEN = tuple(map(Path, ("/home", "/root", "/run", "/tmp", "/var/tmp")))  # noqa: S108 # nosec B108
"""The units' sandbox hides these directories, or a reboot empties them."""
_ADVICE = "Use the self-contained file, or create a virtual environment in /opt/callfs as root, with umask 022"
_TREE_ADVICE = f"Make {TREES} an ordinary directory, delete this version from it, and run the file again"


@dataclass(frozen=True)
class Program:
    """
    An installed copy of CallFS.

    :param name: tells it from other versions.
    :param commands: the directory of ``callfs`` and ``twistd``, as the units name it.
    :param tree: its directory, if it comes from a self-contained file.
    """

    name: str
    commands: Path
    tree: Path | None


def running() -> Program:
    """Return the program of this process."""
    prefix = Path(sys.prefix).resolve()
    if exists(prefix / TREE_MARK):
        return Program(prefix.name, CURRENT / "bin", prefix)
    return Program(callfs.__version__, Path(sysconfig.get_path("scripts")), None)


def is_older(name: str, other: str) -> bool:
    """Return whether the name of a program has an earlier version than another."""

    def order(text: str) -> tuple[list[int], bool]:
        release, development, _ = re.split(r"[-+]", text)[0].partition(".dev")
        return [int(each) for each in re.findall(r"\d+", release)], not development

    return order(name) < order(other)


def build_of(commands: Path) -> Build | None:
    """Return the build of the program that has a directory of commands, if it is recorded."""
    packages = commands.resolve().parent.glob("lib*/python*/*-packages/callfs")
    return next(filter(None, map(read_build, packages)), None)


def require_usable(program: Program) -> None:
    """Raise :class:`CommandFailed` unless the service can run this program, and only root can change it."""
    commands = program.commands if program.tree is None else program.tree / "bin"
    if program.tree is not None and program.tree.parent != TREES.resolve():
        raise CommandFailed(f"{program.tree} is not in {TREES}; run the self-contained file itself as root")
    advice = _ADVICE if program.tree is None else _TREE_ADVICE
    if not re.fullmatch(r"[\w.+/-]+", str(commands), re.ASCII):
        raise CommandFailed(f"a unit cannot name {commands}, because of its special characters. {advice}")
    for name in ("callfs", "twistd"):
        if not exists(commands / name):
            raise CommandFailed(f"{commands / name} is missing, so the service could not start. {advice}")
    code = {Path(sysconfig.get_path("purelib")), Path(callfs.__file__).parent}
    others = {commands / "callfs", commands / "twistd", Path(sys.executable), Path(sysconfig.get_path("stdlib"))}
    for place in sorted(code | others):
        for path in dict.fromkeys((place.absolute(), place.resolve())):
            if hidden := next(filter(path.is_relative_to, _HIDDEN), None):
                raise CommandFailed(f"the service cannot use {path}, because it is in {hidden}. {advice}")
            for each in (path, *path.parents):
                _require_protected(each)
    for directory in code:
        for path in directory.rglob("*"):
            _require_protected(path)


def _require_protected(path: Path) -> None:
    status = path.lstat()
    if stat.S_ISLNK(status.st_mode):
        return
    writers = stat.S_IWOTH | (stat.S_IWGRP if status.st_gid else 0)
    if status.st_uid != 0 or status.st_mode & writers:
        command = "chmod go-w" if status.st_uid == 0 else "chown root:"
        raise CommandFailed(
            f"users other than root can change {path}, which the service would run. {_repair(command, path)}"
        )
    needed = stat.S_IXOTH if stat.S_ISDIR(status.st_mode) else stat.S_IROTH
    # Python does without its cache, which has the umask of whoever imported a module first.
    if not status.st_mode & needed and "__pycache__" not in path.parts:
        raise CommandFailed(f"the service's user cannot read {path}. {_repair('chmod o+rX', path)}")


def _repair(command: str, path: Path) -> str:
    """Return the advice for one path. A whole virtual environment may have the same fault."""
    other = "" if running().tree is not None else f". If more files are affected: {_ADVICE}"
    return f"Run '{command} {shlex.quote(str(path))}'{other}"


def unused_trees(kept: set[Path]) -> Iterator[Path]:
    """Yield the trees of self-contained files that are neither among ``kept`` nor running."""
    executables = []
    for link in Path("/proc").glob("[0-9]*/exe"):
        with suppress(OSError):
            executables.append(link.readlink())
    for mark in sorted(TREES.resolve().glob(f"[0-9]*/{TREE_MARK}")):
        tree = mark.parent
        if tree not in kept and not any(each.is_relative_to(tree) for each in executables):
            yield tree


def delete_tree(tree: Path) -> None:
    """Delete a tree. It first gets the name of an unfinished one, which no file runs and the next one deletes."""
    doomed = tempfile.mkdtemp(dir=tree.parent, prefix=f".unpack-{os.getpid()}-")
    tree.rename(doomed)
    shutil.rmtree(doomed)
