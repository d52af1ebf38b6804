"""
Check that the version, both changelogs, the Helm chart and the tag agree. Run it in the source directory.

It can also check that a directory has exactly the files of a release.
"""

import argparse
import hashlib
import re
import sys
from collections.abc import Iterator
from datetime import date
from pathlib import Path

FINAL = r"\d+\.\d+\.\d+"
UNRELEASED = "Unreleased"
CHART = Path("etc/helm/callfs/Chart.yaml")


def problems(version: str, changelog: str, debian_changelog: str, tag: str | None) -> Iterator[str]:
    """Yield the reasons why this version cannot be built, or cannot be released under ``tag``."""
    if not re.fullmatch(rf"{FINAL}(\.dev\d+)?", version):
        yield f"callfs/__init__.py: change the version {version!r} to the form 1.2.3 or 1.2.3.dev0."
        return
    if tag is not None and ".dev" in version:
        yield f"callfs/__init__.py: {version} is a development version. Set a final version before you tag it."
    elif tag is not None and tag != f"v{version}":
        yield f"The tag {tag} does not match the version. Name it v{version}."
    # In Debian, only a tilde sorts before the final version.
    debian_version = version.replace(".dev", "~dev")
    if not debian_changelog.startswith(f"callfs ({debian_version}) "):
        yield f"debian/changelog: the first entry must be for {debian_version}."
    for problem in _changelog_problems(version, changelog):
        yield f"CHANGELOG.rst: {problem}"


def chart_problems(version: str, chart: str) -> Iterator[str]:
    """Yield the reasons why the text of ``Chart.yaml`` does not belong to this version."""
    # Helm requires a semantic version. appVersion is the image's tag.
    for field, value in (("version", version.replace(".dev", "-dev")), ("appVersion", f'"{version}"')):
        if f"{field}: {value}" not in chart.splitlines():
            yield f"{CHART}: set {field} to {value}."


def release_files(version: str) -> set[str]:
    """Return the names of the files that a release publishes, apart from ``SHA256SUMS``."""
    bundles = [f"callfs-linux-{machine}" for machine in ("x86_64", "aarch64")]
    packages = [f"callfs_{version.replace('.dev', '~dev')}_{architecture}" for architecture in ("amd64", "arm64")]
    others = (".tar.gz", "-py3-none-any.whl", "+client-py3-none-any.whl", "-notices.tar.gz", "-sources.tar")
    return {
        *bundles,
        *(f"{each}.deb" for each in packages),
        *(f"{each}.cdx.json" for each in (*bundles, *packages)),
        *(f"callfs-{version}{each}" for each in others),
    }


def file_problems(version: str, directory: Path) -> Iterator[str]:
    """Yield the reasons why the files in a directory must not be published."""
    expected, found = {*release_files(version), "SHA256SUMS"}, {each.name for each in directory.glob("*")}
    for name in sorted(expected ^ found):
        yield f"{directory / name} {'is missing' if name in expected else 'is not part of this release'}."
    if found == expected:
        digests = {name: hashlib.sha256((directory / name).read_bytes()) for name in release_files(version)}
        lines = {f"{digest.hexdigest()}  {name}" for name, digest in digests.items()}
        if lines != set((directory / "SHA256SUMS").read_text().splitlines()):
            yield f"{directory}/SHA256SUMS does not match the files. Run: make complete-release"


def _changelog_problems(version: str, changelog: str) -> Iterator[str]:
    _, *parts = re.split(r"(?m)^(.+)\n-{4,}$", changelog)
    headings, bodies = parts[::2], parts[1::2]
    expected = UNRELEASED if ".dev" in version else version
    if headings[:1] != [expected]:
        yield f"the first section must be {expected!r}, because the version is {version}."
        return
    for heading in headings[1:]:
        if not re.fullmatch(FINAL, heading):
            yield f"the section {heading!r} is not a release. Merge it into the first section."
        elif _numbers(heading) >= _numbers(version):
            yield f"{heading} is already released. Choose a higher version than {version}."
    if expected != UNRELEASED:
        if not _is_dated(bodies[0]):
            yield f"start the section {version} with 'Released on YYYY-MM-DD.'"
        if "\n- " not in bodies[0]:
            yield f"the section {version} is empty. List its changes."


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".")[:3]]


def _is_dated(section: str) -> bool:
    match = re.match(r"\s*Released on (\d{4}-\d\d-\d\d)\.", section)
    if match is None:
        return False
    try:
        date.fromisoformat(match[1])
    except ValueError:
        return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", help="the Git tag of the release, such as v1.2.3")
    parser.add_argument("--files", type=Path, help="the directory with the files of all systems")
    options = parser.parse_args()
    (version,) = re.findall(r'(?m)^__version__ = "(.*)"', Path("callfs/__init__.py").read_text())
    changelogs = Path("CHANGELOG.rst").read_text(), Path("debian/changelog").read_text()
    found = list(problems(version, *changelogs, options.tag))
    found += chart_problems(version, CHART.read_text())
    if options.files:
        found += file_problems(version, options.files)
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
