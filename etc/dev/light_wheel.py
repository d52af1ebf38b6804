"""
Derive the light wheel from the full one: the same name and files, but only click as a requirement.

It also allows Python 3.14, on which only the modules of the clients run; see ``tests/test_light_modules.py``.

Its version ends in ``+client``. pip therefore replaces either wheel by the other, and never holds both.
"""

import argparse
import csv
import hashlib
import io
import re
from base64 import urlsafe_b64encode
from pathlib import Path
from zipfile import ZipFile

PYTHON = ">=3.14"
DEPENDENCY = re.compile(r"(Requires-Dist|Provides-Extra):")
KEPT = re.compile(r"Requires-Dist: click[ <>=][^;]*|Requires-Dist: .*extra == .fsspec.|Provides-Extra: fsspec")


def light_metadata(text: str) -> str:
    head, _, description = text.partition("\n\n")
    lines = [line for line in head.split("\n") if not DEPENDENCY.match(line) or KEPT.fullmatch(line)]
    head = re.sub(r"(?m)^Requires-Python: .*", f"Requires-Python: {PYTHON}", "\n".join(lines))
    return re.sub(r"(?m)^Version: .*", r"\g<0>+client", head) + "\n\n" + description


def derive(wheel: Path) -> Path:
    """Write the light wheel beside the full one, and return its path."""
    name, version, tags = wheel.name.split("-", 2)
    target = wheel.with_name(f"{name}-{version}+client-{tags}")
    old, new = f"{name}-{version}.dist-info/", f"{name}-{version}+client.dist-info/"
    record = io.StringIO()
    rows = csv.writer(record, lineterminator="\n")
    with ZipFile(wheel) as full, ZipFile(target, "w") as light:
        for member in sorted(full.infolist(), key=lambda each: each.filename == f"{old}RECORD"):
            content = full.read(member)
            member.filename = member.filename.replace(old, new)
            if member.filename == f"{new}METADATA":
                content = light_metadata(content.decode()).encode()
            if member.filename == f"{new}RECORD":
                rows.writerow((member.filename, "", ""))
                content = record.getvalue().encode()
            else:
                digest = urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
                rows.writerow((member.filename, f"sha256={digest}", len(content)))
            light.writestr(member, content)
    return target


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("wheel", type=Path)
    derive(parser.parse_args().wheel)
