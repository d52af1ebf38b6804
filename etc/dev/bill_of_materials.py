"""
Write the CycloneDX bill of materials of a Debian package beside it.

It lists the Python distributions in the package, the shared libraries that their wheels bundle, and the web UI's
libraries. Run it on the system that built the package.
"""

import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

SCHEMA = SchemaVersion.V1_6

Json = dict[str, Any]


def describe_environment(python: Path) -> Json:
    """Return the bill of materials of the Python distributions that an interpreter can import."""
    options = ["--output-reproducible", "--spec-version", SCHEMA.to_version()]
    output = subprocess.check_output(
        [sys.executable, "-m", "cyclonedx_py", "environment", *options, python], cwd=python.parent
    )
    document: Json = json.loads(output)
    return document


def web_libraries(site_packages: Path) -> Iterator[Json]:
    """Yield a component for each heading that ``vendor-web-ui`` wrote into the license file."""
    licenses = (site_packages / "callfs/web/ui/static/vendor/LICENSES.txt").read_text()
    for heading in re.findall(r"(?m)^===== (.+) =====$", licenses):
        name, version, expression = heading.split(maxsplit=2)
        url = f"pkg:npm/{name}@{version}"
        yield {
            "type": "library",
            "bom-ref": url,
            "name": name,
            "version": version,
            "purl": url,
            "licenses": [{"expression": expression}],
        }


def shared_libraries(site_packages: Path) -> Iterator[Json]:
    """Yield a component for each shared library that a wheel bundles, such as libheif."""
    for path in sorted([*site_packages.glob("*.libs/*"), *site_packages.glob("pypdfium2_raw/*.so")]):
        name = str(path.relative_to(site_packages))
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        yield {"type": "file", "bom-ref": name, "name": name, "hashes": [{"alg": "SHA-256", "content": digest}]}


def describe(python: Path, site_packages: Path, others: Iterable[Json] = ()) -> Json:
    """Return the bill of materials of an installation and some other components, with CallFS as its subject."""
    document = describe_environment(python)
    bundled = [*web_libraries(site_packages), *shared_libraries(site_packages), *others]

    (callfs,) = (each for each in document["components"] if each["name"] == "callfs")
    document["components"].remove(callfs)
    # This URL would refer to PyPI, where CallFS is not published.
    callfs.pop("purl", None)
    document["metadata"]["component"] = callfs | {"type": "application"}

    document["components"] += bundled
    (dependencies,) = (each for each in document["dependencies"] if each["ref"] == callfs["bom-ref"])
    dependencies["dependsOn"] += [each["bom-ref"] for each in bundled]
    return document


def describe_package(package: Path) -> Json:
    """Return the bill of materials of a Debian package."""
    with TemporaryDirectory() as root:
        subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
        venv = Path(root, "usr/lib/callfs")
        (site_packages,) = venv.glob("lib/*/site-packages")
        # The link to the interpreter is relative, so it works only where the package is installed.
        shutil.rmtree(venv / "bin")
        subprocess.run(["/usr/bin/python3", "-m", "venv", "--without-pip", venv], check=True)
        return describe(venv / "bin/python3", site_packages)


def write(document: Json, target: Path) -> None:
    """Write a bill of materials, or exit if it is invalid."""
    text = json.dumps(document, indent=2)
    if error := JsonStrictValidator(SCHEMA).validate_str(text):
        sys.exit(f"{target} would not be valid CycloneDX: {error}")
    target.write_text(text + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path)
    package = parser.parse_args().package
    write(describe_package(package), package.with_suffix(".cdx.json"))


if __name__ == "__main__":
    main()
