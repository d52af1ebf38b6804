"""The packages that a build has installed, together with what ``bundled.toml`` says about the libraries in them."""

import re
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Any

TABLE = Path(__file__).with_name("bundled.toml")
TEXTS = Path(__file__).with_name("texts")


@dataclass(frozen=True)
class Source:
    """An archive of source code."""

    url: str
    sha256: str | None = None
    mirrors: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.url.rpartition("/")[2]


@dataclass(frozen=True)
class Library:
    """A library inside a package. ``bundled.toml`` describes the fields."""

    name: str
    license: str
    copyright: str | None = None
    files: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    sources: tuple[Source, ...] = ()


@dataclass(frozen=True)
class Review:
    """A package's entry in ``bundled.toml``."""

    version: str | None = None
    sdist: str | None = None
    libraries: tuple[Library, ...] = ()


@dataclass(frozen=True)
class Package:
    """
    An installed wheel or conda package.

    :param license_files: its own notices, by their relative names.
    :param binaries: the names of a wheel's compiled files.
    """

    name: str
    version: str
    license: str
    license_files: Mapping[str, Path]
    review: Review | None
    binaries: tuple[str, ...] = ()

    @property
    def libraries(self) -> tuple[Library, ...]:
        return self.review.libraries if self.review else ()

    @property
    def needs_source(self) -> bool:
        """Whether the license of the package, or of a library in it, requires its source."""
        return any(is_copyleft(each) for each in (self.license, *(library.license for library in self.libraries)))


def is_copyleft(license: str) -> bool:
    return bool(re.search(r"GPL|General Public", license))


def reviews(kind: str) -> dict[str, Review]:
    """Return the entries of ``bundled.toml`` for the kind ``wheel`` or ``conda``, by package name."""
    return {name: _review(entry) for name, entry in tomllib.loads(TABLE.read_text())[kind].items()}


def _review(entry: dict[str, Any]) -> Review:
    libraries = tuple(_library(name, **value) for name, value in entry.items() if isinstance(value, dict))
    return Review(libraries=libraries, **{key: value for key, value in entry.items() if isinstance(value, str)})


def _library(name: str, **values: Any) -> Library:
    sources = tuple(Source(**_frozen(each)) for each in values.pop("sources", ()))
    return Library(name, sources=sources, **_frozen(values))


def _frozen(values: dict[str, Any]) -> dict[str, Any]:
    return {key: tuple(value) if isinstance(value, list) else value for key, value in values.items()}


def wheels(site_packages: Path) -> Iterator[Package]:
    """Yield the wheels in a directory, except for CallFS."""
    reviewed = reviews("wheel")
    for each in distributions(path=[str(site_packages)]):
        if (name := re.sub(r"[-_.]+", "-", each.name).lower()) != "callfs":
            yield _wheel(each, name, reviewed.get(name))


def _wheel(distribution: Distribution, name: str, review: Review | None) -> Package:
    files = distribution.files or ()
    license_files = {
        "/".join(each.parts[1:]).removeprefix("licenses/"): Path(each.locate())
        for each in files
        if each.parts[0].endswith(".dist-info") and re.match(r"(?i)licen[cs]e|copying|notice", each.parts[1])
    }
    binaries = tuple(each.name for each in files if ".so" in each.suffixes)
    return Package(name, distribution.version, _stated_license(distribution), license_files, review, binaries)


def _stated_license(distribution: Distribution) -> str:
    metadata = distribution.metadata
    classifiers = [each for each in metadata.get_all("Classifier", ()) if each.startswith("License ::")]
    # The field License can hold the whole text.
    stated = metadata.get_all("License-Expression") or classifiers or metadata.get_all("License") or ["unstated"]
    return ", ".join(each.partition("\n")[0].rpartition(":: ")[2] for each in stated)


def conda_package(record: Mapping[str, Any]) -> Package:
    """Return the package of a record in ``conda-meta``."""
    directory = Path(record["extracted_package_dir"], "info/licenses")
    files = {str(each.relative_to(directory)): each for each in directory.rglob("*") if each.is_file()}
    return Package(
        record["name"], record["version"], record["license"], files, reviews("conda").get(record["name"])
    )
