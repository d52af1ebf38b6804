"""What is built and installed from the source is the whole product, and nothing else."""

import ast
import configparser
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.metadata import distribution, packages_distributions
from pathlib import Path

import pytest
from click.testing import CliRunner
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import callfs
from callfs.cli import main
from callfs.web.rest.openapi import document
from tests.support.archives import unpack
from tests.support.daemon import Daemon

SOURCE = Path(callfs.__file__).resolve().parents[1]
IN_THE_WHEEL = ("callfs", "twisted")
IN_THE_SDIST = (*IN_THE_WHEEL, "docs", "etc")
NOT_SOURCE = shutil.ignore_patterns(
    ".*", "__pycache__", "build", "_build", "dist", "node_modules", "*.egg-info", "dropin.cache"
)
LEFT_BY_ANOTHER_VERSION = "callfs/metadata/sqlite/schema/9999_later.sql"
INSTALLED_VERSION = "99.0"
BUILD = "import sys; from setuptools import build_meta; getattr(build_meta, 'build_' + sys.argv[1])(sys.argv[2])"


@dataclass(frozen=True)
class Built:
    """
    What was built.

    :param output: what setuptools said.
    :param installed: a folder that has the installed wheel.
    """

    sdist: Path
    wheel: Path
    output: str
    installed: Path


def build(kind: str, source: Path, target: Path) -> tuple[Path, str]:
    command = [sys.executable, "-W", "default", "-c", BUILD, kind, str(target)]
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, f"{done.stderr}\nIf a module is missing: pip install '.[test]'"
    return max(target.iterdir(), key=os.path.getmtime), done.stdout + done.stderr


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory, needs_slow: None) -> Iterator[Built]:
    """The sdist of a copy of the source; the wheel of that sdist; its installation."""
    folder = tmp_path_factory.mktemp("packaging")
    source, target, installed = folder / "source", folder / "target", folder / "installed"
    shutil.copytree(SOURCE, source, ignore=NOT_SOURCE)
    target.mkdir()
    sdist, sdist_output = build("sdist", source, target)
    unpack(sdist, folder)
    unpacked = folder / sdist.name.removesuffix(".tar.gz")
    left_over = unpacked / "build" / "lib" / LEFT_BY_ANOTHER_VERSION
    left_over.parent.mkdir(parents=True)
    left_over.write_text("select 1;")
    # The log of a daemon shows by its version that it runs what was installed, and not the source.
    package = unpacked / "callfs" / "__init__.py"
    package.write_text(package.read_text().replace(callfs.__version__, INSTALLED_VERSION))
    wheel, wheel_output = build("wheel", unpacked, target)
    install = ["-m", "pip", "install", "-q", "--no-index", "--no-deps", "--target", str(installed), str(wheel)]
    subprocess.run([sys.executable, *install], check=True, timeout=100)
    yield Built(sdist, wheel, sdist_output + wheel_output, installed)
    shutil.rmtree(folder)


def in_source(folders: Iterable[str]) -> set[str]:
    """Every file in these folders of the source that isn't made by a tool."""
    found = set()
    for folder in folders:
        for path, subfolders, names in os.walk(SOURCE / folder, followlinks=True):
            ignored = NOT_SOURCE(path, [*subfolders, *names])
            subfolders[:] = set(subfolders) - ignored
            found |= {str((Path(path) / name).relative_to(SOURCE)) for name in set(names) - ignored}
    return found


def test_wheel_has_the_source_and_nothing_else(built: Built) -> None:
    with zipfile.ZipFile(built.wheel) as archive:
        files = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert files == in_source(IN_THE_WHEEL)


def test_sdist_has_the_source(built: Built) -> None:
    with tarfile.open(built.sdist) as archive:
        files = {member.name.partition("/")[2] for member in archive if member.isfile()}
    assert {name for name in files if name.startswith(tuple(f"{folder}/" for folder in IN_THE_SDIST))} == in_source(
        IN_THE_SDIST
    )


def test_setuptools_has_nothing_to_complain_of(built: Built) -> None:
    assert "absent from the `packages` configuration" not in built.output
    assert "deprecated" not in built.output.lower()


@pytest.mark.parametrize("launcher", [("callfs", "server"), ("twistd", "--nodaemon", "--pidfile=", "callfs")])
def test_installed_node_serves_a_file(built: Built, tmp_path: Path, launcher: tuple[str, ...]) -> None:
    name, *arguments = launcher
    programs = built.installed / "bin" if name == "callfs" else Path(sys.executable).parent
    environment = {"PYTHONPATH": str(built.installed)}
    daemon = Daemon(tmp_path, launcher=(str(programs / name), *arguments), environment=environment, fresh=True)
    try:
        daemon.start()
        client = daemon.client()
        assert client.request("PUT", "/v1/files/a.txt", b"installed").status == 201
        assert client.request("GET", "/v1/files/a.txt").body == b"installed"
        client.close()
        assert f"CallFS {INSTALLED_VERSION} is ready" in daemon.log_text()
    finally:
        daemon.close()


def test_fsspec_finds_the_installed_adapter(built: Built) -> None:
    code = "import fsspec, inspect; print(inspect.getfile(type(fsspec.filesystem('callfs'))))"
    done = subprocess.run([sys.executable, "-c", code], cwd=built.installed, capture_output=True, text=True)
    assert done.stdout.startswith(str(built.installed)), done.stderr
    (entry_points,) = built.installed.glob("*.dist-info/entry_points.txt")
    assert "[fsspec.specs]" in entry_points.read_text()


def requirements() -> dict[str, Requirement]:
    configuration = configparser.ConfigParser()
    configuration.read(SOURCE / "setup.cfg")
    needed = [Requirement(line) for line in configuration["options"]["install_requires"].split("\n") if line]
    return {canonicalize_name(each.name): each for each in needed}


def test_every_imported_distribution_is_declared() -> None:
    modules = set()
    for name in in_source(IN_THE_WHEEL):
        for node in ast.walk(ast.parse((SOURCE / name).read_text())) if name.endswith(".py") else ():
            if isinstance(node, ast.Import):
                modules |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                modules.add(node.module)
    packages = {name.partition(".")[0] for name in modules} - {"callfs", "_typeshed", *sys.stdlib_module_names}
    assert "twisted" in packages
    declared, providers = {*requirements(), "fsspec"}, packages_distributions()
    assert not {name for name in packages if declared.isdisjoint(map(canonicalize_name, providers.get(name, ())))}


@pytest.mark.parametrize("name", ["aioquic", "psycopg", "twisted", "txredisapi"])
def test_libraries_whose_private_names_are_used_have_an_upper_bound(name: str) -> None:
    assert "<" in {each.operator for each in requirements()[name].specifier}


def locked_versions() -> dict[str, str]:
    """Return the versions that the lock file selects for this interpreter."""
    lines = re.findall(r"(?m)^(\w.*) \\$", (SOURCE / "debian" / "requirements.txt").read_text())
    return {
        canonicalize_name(each.name): str(each.specifier).removeprefix("==")
        for each in map(Requirement, lines)
        if each.marker is None or each.marker.evaluate()
    }


def test_lock_satisfies_the_requirements() -> None:
    locked, needed = locked_versions(), requirements()
    assert len(needed) > 10
    for name, requirement in needed.items():
        assert name in locked, "run 'make lock'"
        assert locked[name] in requirement.specifier, f"{name}: run 'make lock'"


@pytest.mark.skipif(Path(sys.prefix, ".unlocked").exists(), reason="LOWEST or NEWEST selected other versions")
def test_tests_run_with_the_locked_versions() -> None:
    locked = locked_versions()
    assert {name: distribution(name).version for name in locked} == locked, "reinstall with 'make clean test'"


def test_one_version_everywhere(built: Built) -> None:
    """The source archive, the command and the API's description agree."""
    version = callfs.__version__
    assert built.sdist.name == f"callfs-{version}.tar.gz"
    assert CliRunner().invoke(main, ["--version"]).output == f"callfs {version}\n"
    assert document((), "")["info"]["version"] == version
