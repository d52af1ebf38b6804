"""Collect the license notices and the GPL and LGPL sources for the self-contained files in a directory."""

import argparse
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from etc.licenses import archives
from etc.licenses.python_index import find_sdist


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("cache", type=Path, help="the directory that keeps the downloads")
    parser.add_argument("--no-upstream", action="store_true", help="download only from the Python package index")
    options = parser.parse_args()
    bundles = sorted(each for each in options.directory.glob("callfs-linux-*") if not each.suffix)
    if not bundles:
        sys.exit(f"{options.directory} has no self-contained file. Run: make bundle")
    with TemporaryDirectory() as scratch:
        trees = {each.name: Path(scratch, each.name) for each in bundles}
        versions = {archives.unpack(each, trees[each.name]) for each in bundles}
        if len(versions) > 1:
            sys.exit(f"The self-contained files in {options.directory} have different versions. Build them again.")
        (version,) = versions
        notices, sources = (Path(scratch, f"callfs-{version}-{each}") for each in ("notices.tar.gz", "sources.tar"))
        (options.directory / sources.name).unlink(missing_ok=True)

        archives.write_notices(trees, notices)
        print(shutil.move(notices, options.directory / notices.name), flush=True)

        sdists = {each for tree in trees.values() for each in archives.required_sdists(tree)}
        paths, failures = archives.fetch_sources(
            sdists,
            archives.required_upstream(),
            find_sdist,
            options.cache,
            download_upstream=not options.no_upstream,
        )
        if failures:
            advice = f"Try again, or put these files into {options.cache}. Do not publish a release without them."
            summary = f"{sources.name} was not written. {len(paths)} sources are ready, but these are missing:"
            sys.exit("\n".join([summary, *(f"  {each}" for each in failures), advice]))
        archives.write_sources(paths, trees, sources)
        print(shutil.move(sources, options.directory / sources.name))


if __name__ == "__main__":
    main()
