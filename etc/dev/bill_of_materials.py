"""
The CycloneDX bill of materials of a binary release.

It lists the Python distributions, the shared libraries that their wheels bundle, and the web UI's libraries.
"""

import hashlib
import json
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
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


def write(document: Json, target: Path) -> None:
    """Write a bill of materials, or exit if it is invalid."""
    text = json.dumps(document, indent=2)
    if error := JsonStrictValidator(SCHEMA).validate_str(text):
        sys.exit(f"{target} would not be valid CycloneDX: {error}")
    target.write_text(text + "\n")
