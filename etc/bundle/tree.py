"""
Build the tree for this machine's architecture: an interpreter, its libraries, the locked wheels and CallFS.

The self-contained file, the Debian package and the image each wrap this tree. It needs only glibc from the system.
Run this script in a copy of the source, with the tools of ``etc/dev/release-requirements.txt``.
"""

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import runtime
from runtime import Json

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[1]
sys.path.append(str(SOURCE))

from etc.dev import bill_of_materials  # noqa: E402
from etc.licenses import inventory, notices  # noqa: E402

STANDARD_LIBRARY = f"lib/python{runtime.PYTHON}"
SITE_PACKAGES = f"{STANDARD_LIBRARY}/site-packages"
PLUGIN_TIME = 1_600_000_000
"""A time before every release."""

NOT_SHIPPED = re.compile(
    r"_openmp_mutex|ca-certificates|ld_impl_.*|libedit|libgomp|ncurses|pip|setuptools|tk|tzdata|zstd"
)
"""The runtime's packages that only the build needs, or only parts of Python that CallFS does not use."""
UNUSED = (
    *("CACHEDIR.TAG", "compiler_compat", "conda-meta", "etc", "include", "man", "sbin", "share", "ssl", "*-conda*"),
    *(f"lib/{each}" for each in ("*.a", "cmake", "icu", "ossl-modules", "pkgconfig", "libitm.*", "libquadmath.*")),
    *(f"{STANDARD_LIBRARY}/{each}" for each in ("config-*", "ensurepip", "idlelib", "test", "tkinter", "turtle*")),
    *(f"{STANDARD_LIBRARY}/lib-dynload/{each}*" for each in ("_curses", "_test", "_tkinter", "readline")),
    *(f"{STANDARD_LIBRARY}/lib-dynload/{each}*" for each in ("_remote_debugging", "_zstd")),
    *(f"{SITE_PACKAGES}/{each}" for each in ("autobahn/**/test", "twisted/**/test", "zope/**/tests")),
    *(f"{SITE_PACKAGES}/{each}" for each in ("*.dist-info/direct_url.json", "**/newsfragments")),
    "**/__pycache__",
)

# The link is resolved once, so that a running process never imports the modules of another version. The variables
# are for the child processes, which must not import anything from outside either.
LAUNCHER = """\
#!/bin/sh
self=$(readlink -f "$0")
unset PYTHONHOME PYTHONPATH
export PYTHONNOUSERSITE=1
exec "${{self%/*}}/python3" -I {} "$@"
"""
LAUNCHERS = {
    "callfs": "-m callfs",
    "twistd": """-c 'import sys; sys.argv[0] = "twistd"; from twisted.scripts.twistd import run; run()'""",
}


def install_wheels(tree: Path, source: Path, work: Path) -> dict[str, str]:
    """Install the locked dependencies and CallFS, and return the SHA-256 of each download by distribution."""
    # pip asks this module which wheels fit the system (PEP 600).
    (work / "_manylinux.py").write_text(
        f"def manylinux_compatible(major, minor, arch): return minor <= {runtime.OLDEST_GLIBC_MINOR}\n"
    )
    # zfec is compiled, because it lacks wheels, and those for amd64 crash on processors older than x86-64-v2, which
    # include QEMU's default. These flags take precedence over its -march. -mno-sse3 also disables SSE4.
    baseline = "-mno-sse3 -mno-popcnt -mno-cx16 -mno-sahf" if platform.machine() == "x86_64" else ""
    compiler = {
        "CC": "gcc",
        "CFLAGS": f"-O2 -g0 -fPIC -fstack-protector-strong -ffile-prefix-map={tree}=. {baseline}",
        "CPPFLAGS": "-D_FORTIFY_SOURCE=2",
        "LDFLAGS": "-Wl,-z,relro",
        "LDSHARED": "gcc -shared",
    }
    environment = {**os.environ, **compiler, "PYTHONPATH": str(work), "PYTHONNOUSERSITE": "1"}
    pip = [tree / "bin/python3", "-m", "pip", "install", "--quiet", "--root-user-action=ignore", "--no-compile"]
    pip += ["--no-deps", "--no-build-isolation", "--no-cache-dir", "--no-warn-script-location"]
    locked = [
        "--only-binary=:all:",
        "--no-binary=zfec",
        "--require-hashes",
        "-r",
        source / "debian/requirements.txt",
    ]
    subprocess.run([*pip, *locked, "--report", work / "report.json"], env=environment, check=True)
    subprocess.run([*pip, "--no-index", source], env=environment, check=True)
    subprocess.run([tree / "bin/python3", "-I", "-m", "pip", "check", "--quiet"], check=True)
    return {
        each["metadata"]["name"]: each["download_info"]["archive_info"]["hashes"]["sha256"]
        for each in json.loads((work / "report.json").read_text())["install"]
    }


def prune(tree: Path, packages: Iterable[Json]) -> None:
    """Delete all that CallFS does not need at run time."""
    for package in packages:
        if NOT_SHIPPED.fullmatch(package["name"]):
            for name in package["files"]:
                (tree / name).unlink(missing_ok=True)
    interpreters = ("python", "python3", f"python{runtime.PYTHON}")
    programs = [each for each in tree.glob("bin/*") if each.name not in interpreters]
    for path in (*programs, *(path for pattern in UNUSED for path in tree.glob(pattern))):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    # The hashes of the deleted scripts and of direct_url.json depend on the build directory.
    for record in tree.glob(f"{SITE_PACKAGES}/*.dist-info/RECORD"):
        record.write_text(re.sub(r"(?m)^(\.\./|[^/]+/direct_url\.json,).*\n", "", record.read_text()))
    subprocess.run(["find", tree, "-xtype", "l", "-delete", "-o", "-type", "d", "-empty", "-delete"], check=True)
    # The wheels' libraries stay as they are: strip can misalign those that were patched to fit into a wheel.
    own = [each for each in programs_and_libraries(tree) if not each.is_relative_to(tree / SITE_PACKAGES)]
    subprocess.run(["strip", "--strip-debug", *own], check=True)


def add_licenses(tree: Path, packages: Iterable[Json]) -> None:
    """Add the notices of everything in a pruned tree, and the recipes of the packages whose source is required."""
    records = [each for each in packages if not NOT_SHIPPED.fullmatch(each["name"])]
    native = [inventory.conda_package(each) for each in records]
    notices.write([*native, *inventory.wheels(tree / SITE_PACKAGES)], tree / SITE_PACKAGES, tree / "licenses")
    for record, package in zip(records, native, strict=True):
        if package.needs_source:
            if not any(each.sources for each in package.libraries):
                sys.exit(f"{package.name} is under {package.license}. Add its sources to {inventory.TABLE}.")
            recipe = Path(record["extracted_package_dir"], "info/recipe")
            shutil.copytree(recipe, tree / "licenses" / package.name / "recipe")
    shutil.copy(SOURCE / "LICENSE", tree)


def programs_and_libraries(tree: Path) -> Iterator[Path]:
    """Yield the ELF files."""
    for path in tree.rglob("*"):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                if file.read(4) == b"\x7fELF":
                    yield path


def finish(tree: Path, prefix: Path) -> None:
    """Add the commands and the caches, because the users of the tree cannot write to it."""
    shutil.copy(HERE / "sitecustomize.py", tree / SITE_PACKAGES)
    for name, arguments in LAUNCHERS.items():
        (tree / "bin" / name).write_text(LAUNCHER.format(arguments))
        (tree / "bin" / name).chmod(0o755)
    # Bytecode depends on what its process has compiled before, so only a single process gives reproducible files.
    options = ["-q", "-f", "--invalidation-mode", "unchecked-hash", "-s", tree, "-p", prefix]
    command = [tree / "bin/python3", "-sPB", "-m", "compileall", *options, tree / STANDARD_LIBRARY]
    subprocess.run(command, env={"PYTHONHASHSEED": "0"}, check=True)
    # Twisted uses its cache only if that is newer than every plugin, but dpkg gives all new files the same time.
    for plugin in tree.glob(f"{SITE_PACKAGES}/twisted/plugins/*.py"):
        os.utime(plugin, (PLUGIN_TIME, PLUGIN_TIME))
    subprocess.run([tree / "bin/twistd", "--help"], stdout=subprocess.DEVNULL, check=True)
    subprocess.run(["find", tree / STANDARD_LIBRARY, "-type", "f", "-exec", "chmod", "a-x", "{}", "+"], check=True)
    subprocess.run(["chmod", "-R", "u+w,go=rX", tree], check=True)


def check(tree: Path) -> None:
    """Exit unless the tree needs only an old glibc from the system."""
    files = list(programs_and_libraries(tree))
    own = {each.name for each in tree.rglob("*.so*")}
    for path in files:
        headers = subprocess.check_output(["objdump", "--private-headers", path], text=True)
        newest = max(map(int, re.findall(r" GLIBC_2\.(\d+)", headers)), default=0)
        if newest > runtime.OLDEST_GLIBC_MINOR:
            sys.exit(f"{path.relative_to(tree)} needs glibc 2.{newest}.")
        # Any user of the target could put libraries into a directory such as the build's.
        for directory in ":".join(re.findall(r"R(?:UN)?PATH +(\S+)", headers)).split(":"):
            if directory.startswith(("/tmp/", "/home/", str(tree))):  # noqa: S108
                sys.exit(f"{path.relative_to(tree)} searches {directory} for libraries.")
        for name in set(re.findall(r"NEEDED +(\S+)", headers)) - own:
            if not re.fullmatch(r"(lib(c|dl|m|mvec|pthread|resolv|rt|util)|ld-linux.*)\.so\.\d", name):
                sys.exit(f"{path.relative_to(tree)} needs {name}, which is neither in the tree nor part of glibc.")


def check_traces(tree: Path, traces: Iterable[str]) -> None:
    """Exit if a file contains one of some texts, such as the path of the build directory."""
    patterns = (f"--regexp={each}" for each in traces)
    done = subprocess.run(["grep", "-rlF", *patterns, tree], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 1:
        sys.exit(f"These files name the build directory or the address of conda-forge:\n{done.stdout}")


def describe(tree: Path, packages: Iterable[Json], hashes: dict[str, str]) -> Json:
    """Return the bill of materials. The packages that only the build uses have the scope ``excluded``."""
    components = [
        {
            "type": "library",
            "bom-ref": f"conda/{each['name']}",
            "name": each["name"],
            "version": each["version"],
            "scope": "excluded" if NOT_SHIPPED.fullmatch(each["name"]) else "required",
            "purl": f"pkg:conda/{each['name']}@{each['version']}?build={each['build']}&channel=conda-forge"
            f"&subdir={each['subdir']}",
            "hashes": [{"alg": "SHA-256", "content": each["sha256"]}],
            "licenses": [{"license": {"name": each["license"]}}],
        }
        for each in packages
    ]
    document = bill_of_materials.describe(tree / "bin/python3", tree / SITE_PACKAGES, components)
    for component in document["components"]:
        if component.get("purl", "").startswith("pkg:pypi/"):
            component["hashes"] = [{"alg": "SHA-256", "content": hashes[component["name"]]}]
    return document


def build(source: Path, target: Path, prefix: Path) -> Json:
    """
    Build the tree as the new directory ``target``, and return its bill of materials.

    :param source: a copy of the source, in which pip may leave files.
    :param prefix: the directory of the installed tree. OpenSSL looks for its configuration and modules below it, so
        only root may be able to create it. The tree also runs from any other directory.
    """
    if (machine := platform.machine()) not in runtime.PLATFORMS:
        sys.exit(f"CallFS can be built only on {' and '.join(runtime.PLATFORMS)}, not on {machine}.")
    if target.exists():
        sys.exit(f"{target} already exists. Delete it first.")
    with TemporaryDirectory() as scratch:
        work, tree = Path(scratch), Path(scratch, "tree")
        packages = runtime.install(tree, prefix, machine, work / "downloads")
        hashes = install_wheels(tree, source, work)
        prune(tree, packages)
        add_licenses(tree, packages)
        document = describe(tree, packages, hashes)
        finish(tree, prefix)
        check(tree)
        check_traces(tree, {scratch, *(each["channel"] for each in packages)})
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(tree, target)
    return document


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", type=Path, help="the directory to create")
    parser.add_argument("--prefix", type=Path, required=True, help="the directory of the installed tree")
    parser.add_argument("--bill-of-materials", type=Path, required=True, help="the CycloneDX file to write")
    options = parser.parse_args()
    document = build(SOURCE, options.target, options.prefix)
    options.bill_of_materials.parent.mkdir(parents=True, exist_ok=True)
    bill_of_materials.write(document, options.bill_of_materials)


if __name__ == "__main__":
    main()
