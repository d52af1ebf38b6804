"""
Build the self-contained file for this machine's architecture, and its bill of materials.

The file has an interpreter, its libraries, the locked wheels and CallFS. Run this script with the tools of
``etc/dev/release-requirements.txt``.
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
from archive import pack
from runtime import Json

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[1]
sys.path.append(str(SOURCE))

from etc.dev import bill_of_materials  # noqa: E402
from etc.licenses import inventory, notices  # noqa: E402

EXPECTED_BYTES = 110_000_000
"""A larger file gets a warning, because something unneeded has probably slipped in."""
STANDARD_LIBRARY = f"lib/python{runtime.PYTHON}"
SITE_PACKAGES = f"{STANDARD_LIBRARY}/site-packages"

NOT_SHIPPED = re.compile(
    r"_openmp_mutex|ca-certificates|ld_impl_.*|libedit|libgomp|ncurses|pip|setuptools|tk|tzdata|zstd"
)
"""The runtime's packages that only the build needs, or only parts of Python that CallFS does not use."""
UNUSED = (
    *("compiler_compat", "conda-meta", "etc", "include", "man", "sbin", "share", "ssl", "*-conda*"),
    *(f"lib/{each}" for each in ("*.a", "cmake", "icu", "ossl-modules", "pkgconfig", "libitm.*", "libquadmath.*")),
    *(f"{STANDARD_LIBRARY}/{each}" for each in ("config-*", "ensurepip", "idlelib", "test", "tkinter", "turtle*")),
    *(f"{STANDARD_LIBRARY}/lib-dynload/{each}*" for each in ("_curses", "_test", "_tkinter", "readline")),
    *(f"{STANDARD_LIBRARY}/lib-dynload/{each}*" for each in ("_remote_debugging", "_zstd")),
    *(f"{SITE_PACKAGES}/{each}" for each in ("autobahn/**/test", "twisted/**/test", "zope/**/tests")),
    f"{SITE_PACKAGES}/*.dist-info/direct_url.json",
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


def install_wheels(tree: Path, work: Path, suffix: str) -> dict[str, str]:
    """Install the locked dependencies and CallFS, and return the SHA-256 of each download by distribution."""
    # pip asks this module which wheels fit the system (PEP 600).
    (work / "_manylinux.py").write_text(
        f"def manylinux_compatible(major, minor, arch): return minor <= {runtime.OLDEST_GLIBC_MINOR}\n"
    )
    # debian/install-dependencies explains why zfec is compiled, and these flags.
    baseline = "-mno-sse3 -mno-popcnt -mno-cx16 -mno-sahf" if platform.machine() == "x86_64" else ""
    flags = f"-O2 -g0 -fPIC -ffile-prefix-map={tree}=. {baseline}"
    compiler = {"CC": "gcc", "LDSHARED": "gcc -shared", "CFLAGS": flags}
    environment = {**os.environ, **compiler, "PYTHONPATH": str(work), "PYTHONNOUSERSITE": "1"}
    pip = [tree / "bin/python3", "-m", "pip", "install", "--quiet", "--root-user-action=ignore", "--no-compile"]
    pip += ["--no-deps", "--no-build-isolation", "--no-cache-dir", "--no-warn-script-location"]
    locked = [
        "--only-binary=:all:",
        "--no-binary=zfec",
        "--require-hashes",
        "-r",
        SOURCE / "debian/requirements.txt",
    ]
    subprocess.run([*pip, *locked, "--report", work / "report.json"], env=environment, check=True)

    subprocess.run([SOURCE / "debian/copy-source", work / "source"], check=True)
    package = work / "source/callfs/__init__.py"
    package.write_text(re.sub(r'(?m)^(__version__ = ".*)"$', rf'\g<1>{suffix}"', package.read_text()))
    subprocess.run([*pip, "--no-index", work / "source"], env=environment, check=True)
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
    programs = [each for each in tree.glob("bin/*") if each.name not in ("python3", f"python{runtime.PYTHON}")]
    for path in (*programs, *(path for pattern in UNUSED for path in tree.glob(pattern))):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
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


def finish(tree: Path) -> None:
    """Add the commands and the caches, because the users of the tree cannot write to it."""
    shutil.copy(HERE / "sitecustomize.py", tree / SITE_PACKAGES)
    for name, arguments in LAUNCHERS.items():
        (tree / "bin" / name).write_text(LAUNCHER.format(arguments))
        (tree / "bin" / name).chmod(0o755)
    options = ["-q", "-j", "0", "--invalidation-mode", "unchecked-hash"]
    options += ["-s", str(tree), "-p", runtime.INSTALLED_PREFIX]
    subprocess.run([tree / "bin/python3", "-IB", "-m", "compileall", *options, tree / STANDARD_LIBRARY], check=True)
    subprocess.run([tree / "bin/twistd", "--help"], stdout=subprocess.DEVNULL, check=True)


def check(tree: Path) -> None:
    """Exit unless the tree needs only an old glibc from the system, and its compiled libraries work."""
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
                sys.exit(f"{path.relative_to(tree)} needs {name}, which is neither in the file nor part of glibc.")
    with (SOURCE / "tests/data/pictures/portrait.heic").open("rb") as photo:
        subprocess.run([tree / "bin/python3", "-I", SOURCE / "etc/dev/try_libraries.py"], stdin=photo, check=True)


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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("suffix", nargs="?", default="", help="what upgrade tests append to the version")
    options, machine = parser.parse_args(), platform.machine()
    if machine not in runtime.PLATFORMS:
        sys.exit(f"The file can be built only on {' and '.join(runtime.PLATFORMS)}, not on {machine}.")
    with TemporaryDirectory() as scratch:
        work, tree = Path(scratch), Path(scratch, "tree")
        packages = runtime.install(tree, machine)
        hashes = install_wheels(tree, work, options.suffix)
        prune(tree, packages)
        add_licenses(tree, packages)
        document = describe(tree, packages, hashes)
        bill_of_materials.write(document, tree / "callfs.cdx.json")
        finish(tree)
        check(tree)
        version = document["metadata"]["component"]["version"]
        # Without a version in the name, the address of the latest release's file never changes.
        file = work / f"callfs-linux-{machine}"
        pack(tree, version, runtime.OLDEST_GLIBC_MINOR, file)
        if (size := file.stat().st_size) > EXPECTED_BYTES:
            print(
                f"warning: The file has {size:,} bytes, more than the expected {EXPECTED_BYTES:,}.", file=sys.stderr
            )
        options.directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(tree / "callfs.cdx.json", options.directory / f"{file.name}.cdx.json")
        print(shutil.move(file, options.directory / file.name))


if __name__ == "__main__":
    main()
