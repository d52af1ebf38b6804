"""Update ``texts/rust-crates.txt``, which has the notices of the Rust crates in the reviewed wheels."""

import json
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from etc.licenses import downloads, inventory
from etc.licenses.python_index import find_sdist

TARGET = inventory.TEXTS / "rust-crates.txt"
_PLATFORMS = ("--target=x86_64-unknown-linux-gnu", "--target=aarch64-unknown-linux-gnu")
_STANDARD_LIBRARY = (
    "They also contain the Rust standard library: copyright The Rust Project Developers, under Apache-2.0 or MIT."
)


def linked_crates(source: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and directory of each published crate that an unpacked source archive links."""
    (lock,) = source.rglob("Cargo.lock")

    def cargo(*arguments: str) -> str:
        return subprocess.check_output(["cargo", "--quiet", *arguments], cwd=lock.parent, text=True)

    tree = cargo("tree", "--workspace", "--edges=normal,no-proc-macro", "--prefix=none", *_PLATFORMS)
    linked = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    for crate in json.loads(cargo("metadata", "--format-version=1"))["packages"]:
        if crate["source"] and (crate["name"], crate["version"]) in linked:
            yield f"{crate['name']} {crate['version']} ({crate['license']})", Path(crate["manifest_path"]).parent


def main() -> None:
    if shutil.which("cargo") is None:
        sys.exit("missing: cargo. Install a current Rust with rustup.")
    wheels = {
        name: str(review.version)
        for name, review in inventory.reviews("wheel").items()
        if any(TARGET.name in each.notices for each in review.libraries)
    }
    crates: dict[str, Path] = {}
    with TemporaryDirectory() as scratch:
        for name, version in wheels.items():
            archive = downloads.fetch(find_sdist(name, version), Path(scratch))
            subprocess.run(["tar", "-C", scratch, f"--one-top-level={name}", "-xf", archive], check=True)
            crates.update(linked_crates(Path(scratch, name)))

    # Most crates have the same texts, except for white space.
    texts: dict[str, str] = {}
    users = defaultdict(list)
    for crate, directory in sorted(crates.items()):
        files = sorted(each for each in directory.iterdir() if re.match(r"(?i)licen[cs]e|copy|notice", each.name))
        if not files:
            sys.exit(f"The crate {crate} has no license file.")
        for text in (each.read_text().strip("\n") for each in files):
            users[texts.setdefault("".join(text.split()), text)].append(crate)
    heading = f"The Rust crates in {', '.join(f'{name} {version}' for name, version in wheels.items())}."
    sections = ("".join(f"===== {each} =====\n" for each in names) + f"\n{text}\n" for text, names in users.items())
    TARGET.write_text("\n".join([f"{heading}\n{_STANDARD_LIBRARY}\n", *sections]))


if __name__ == "__main__":
    main()
