"""Every library in a binary release has a notice, and those under the GPL or LGPL have their source."""

import hashlib
import io
import json
import re
import sys
import sysconfig
import tarfile
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from etc.licenses import archives, downloads, inventory, notices
from etc.licenses.inventory import Library, Review, Source
from tests.support.manual import ROOT
from tests.test_packaging import locked_versions

locked_only = pytest.mark.skipif(
    Path(sys.prefix, ".unlocked").exists(), reason="LOWEST or NEWEST selected other versions"
)


@pytest.fixture(scope="module")
def shipped():
    """The installed wheels that a release bundles."""
    locked = locked_versions()
    found = {each.name: each for each in inventory.wheels(Path(sysconfig.get_path("purelib")))}
    return {name: found[name] for name in locked}


@locked_only
def test_every_locked_wheel_has_its_notices(shipped, tmp_path):
    notices.write(shipped.values(), ROOT, tmp_path / "licenses")
    assert {each.name for each in (tmp_path / "licenses").iterdir()} == {*shipped, "README.txt", "web-ui.txt"}
    texts = "".join(each.read_text() for each in (tmp_path / "licenses/psycopg-binary/bundled").iterdir())
    for holder in ("OpenLDAP Foundation", "Massachusetts Institute of Technology", "Carnegie Mellon University"):
        assert holder in texts
    assert "x265: GPL-2.0-or-later" in (tmp_path / "licenses/README.txt").read_text()


@locked_only
def test_the_table_describes_only_what_is_shipped(shipped):
    assert set(inventory.reviews("wheel")) <= set(shipped)
    reviews = [*inventory.reviews("wheel").values(), *inventory.reviews("conda").values()]
    used = {name for review in reviews for library in review.libraries for name in library.notices}
    assert used == {each.name for each in inventory.TEXTS.iterdir()}
    assert {name for name, each in shipped.items() if each.needs_source} == {
        *("pillow-heif", "psycopg", "psycopg-binary", "zfec")
    }


def test_the_crates_are_those_of_the_reviewed_wheels():
    heading = (inventory.TEXTS / "rust-crates.txt").read_text().partition("\n")[0]
    reviews = inventory.reviews("wheel")
    expected = {
        name: review.version
        for name, review in reviews.items()
        if any("rust-crates.txt" in each.notices for each in review.libraries)
    }
    assert dict(re.findall(r"(\S+) (\d[\d.]*\d)", heading)) == expected, "run 'make crate-notices'"


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_the_runtime_has_the_reviewed_versions(machine):
    locked = dict(
        line.split()[:2] for line in (ROOT / f"etc/bundle/runtime-{machine}.txt").read_text().splitlines()
    )
    reviewed = {name: each.version for name, each in inventory.reviews("conda").items() if each.version}
    assert "libgcc" in reviewed
    assert {name: locked.get(name, version) for name, version in reviewed.items()} == reviewed


def install(site_packages, name, version, *files, license="MIT"):
    """Create what pip leaves of a wheel. ``@`` stands for its metadata directory."""
    info = f"{name.replace('-', '_')}-{version}.dist-info"
    names = [each.replace("@", info) for each in files]
    metadata = f"Metadata-Version: 2.4\nName: {name}\nVersion: {version}\nLicense-Expression: {license}\n"
    contents = dict.fromkeys(names, "text") | {f"{info}/METADATA": metadata, f"{info}/RECORD": "\n".join(names)}
    for path, text in contents.items():
        (site_packages / path).parent.mkdir(parents=True, exist_ok=True)
        (site_packages / path).write_text(text)


@pytest.mark.parametrize(
    ("name", "version", "files", "message"),
    [
        ("new", "1", ["new/license.py"], "It has no license file"),
        ("new", "1", ["@/LICENSE", "new/_speedups.abi3.so"], "It has compiled code"),
        ("pillow", "1", ["@/licenses/LICENSE", "pillow.libs/libjxl-0a1b2c3d.so.0.11"], "bundles libjxl-0a1b2c3d"),
        ("pillow_heif", "0.1", ["@/licenses/LICENSE.txt"], "has been reviewed"),
    ],
)
def test_a_library_without_a_notice_fails_the_build(tmp_path, name, version, files, message):
    install(tmp_path, name, version, *files)
    with pytest.raises(SystemExit, match=message):
        notices.write(inventory.wheels(tmp_path), ROOT, tmp_path / "licenses")
    assert not (tmp_path / "licenses").exists()


@pytest.mark.parametrize(
    ("library", "message"),
    [
        (Library("new", "MIT", notices=("new.txt",)), "new.txt of new is missing"),
        (Library("new", "LGPL-2.1-only", files=("libnew",)), "has no sources"),
    ],
)
def test_an_incomplete_entry_fails_the_build(tmp_path, library, message):
    install(tmp_path, "new", "1", "@/LICENSE")
    (package,) = inventory.wheels(tmp_path)
    (problem,) = notices.problems(replace(package, review=Review(libraries=(library,))))
    assert message in problem


def tar(files):
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return content.getvalue()


ARCHIVE = tar({"library/main.c": b"int main() {}"})
DIGEST = hashlib.sha256(ARCHIVE).hexdigest()


class Upstream(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        if "gone" in self.path:
            self.send_error(404)
            return
        body = b"<html>Are you a robot?</html>" if "page" in self.path else ARCHIVE
        self.send_response(200)
        self.send_header("Content-Length", len(body) + ("cut" in self.path))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@pytest.fixture
def upstream():
    with HTTPServer(("127.0.0.1", 0), Upstream) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("name", "digest", "message"),
    [
        ("gone.tar.gz", None, "404"),
        ("cut.tar.gz", None, "cut off"),
        ("page.tar.gz", None, "not an archive"),
        ("other.tar.gz", "0" * 64, "Its SHA-256 is"),
    ],
)
def test_a_bad_download_is_named_and_not_kept(upstream, tmp_path, name, digest, message):
    sources = [Source(f"{upstream.url}/{name}", digest), Source(f"{upstream.url}/working.tar.gz", DIGEST)]
    paths, (failure,) = archives.fetch_sources([], sources, None, tmp_path, download_upstream=True)
    assert name in failure
    assert message in failure
    assert paths == list(tmp_path.iterdir()) == [tmp_path / "working.tar.gz"]


def test_a_mirror_replaces_a_server_that_fails(upstream, tmp_path):
    mirrors = (f"{upstream.url}/page/library.tar.gz", f"{upstream.url}/library.tar.gz")
    source = Source(f"{upstream.url}/gone/library.tar.gz", DIGEST, mirrors)
    assert downloads.fetch(source, tmp_path).read_bytes() == ARCHIVE


def test_a_supplied_file_is_verified_and_not_downloaded(upstream, tmp_path):
    source = Source(f"{upstream.url}/library.tar.gz", DIGEST)
    with pytest.raises(downloads.Unavailable, match="not downloaded"):
        downloads.fetch(source, tmp_path, download=False)
    (tmp_path / source.name).write_bytes(ARCHIVE[:-1])
    with pytest.raises(downloads.Unavailable, match="Delete"):
        downloads.fetch(source, tmp_path)
    (tmp_path / source.name).write_bytes(ARCHIVE)
    assert downloads.fetch(source, tmp_path).read_bytes() == ARCHIVE
    assert upstream.requests == []


def test_the_archives_of_a_self_contained_file(upstream, tmp_path):
    site_packages = tmp_path / "site-packages"
    install(site_packages, "psycopg-binary", "3", "@/LICENSE", license="LGPL-3.0-only")
    install(site_packages, "click", "8", "@/LICENSE")
    files = {f"lib/python3/{each.relative_to(tmp_path)}": each.read_bytes() for each in site_packages.glob("*/*")}
    files["callfs.cdx.json"] = json.dumps({"metadata": {"component": {"version": "1.2.3"}}}).encode()
    files |= {"licenses/README.txt": b"notices", "licenses/libgcc/recipe/fix.patch": b"patch"}
    (tmp_path / "file").write_bytes((ROOT / "etc/bundle/header.sh").read_bytes() + tar(files))

    trees = {"file": tmp_path / "tree"}
    assert archives.unpack(tmp_path / "file", trees["file"]) == "1.2.3"
    paths, failures = archives.fetch_sources(
        archives.required_sdists(trees["file"]),
        [Source(f"{upstream.url}/library.tar.gz")],
        lambda project, version: Source(f"{upstream.url}/{project}-{version}.tar.gz", DIGEST),
        tmp_path / "cache",
        download_upstream=True,
    )
    assert failures == []
    archives.write_sources(paths, trees, tmp_path / "sources.tar")
    archives.write_notices(trees, tmp_path / "notices.tar.gz")
    with tarfile.open(tmp_path / "sources.tar") as sources, tarfile.open(tmp_path / "notices.tar.gz") as texts:
        listed = sources.extractfile("sources/SHA256SUMS").read().decode()
        assert listed == f"{DIGEST}  psycopg-c-3.tar.gz\n{DIGEST}  library.tar.gz\n"
        assert sources.extractfile("sources/library.tar.gz").read() == ARCHIVE
        assert sources.extractfile("sources/recipes/file/libgcc/fix.patch").read() == b"patch"
        assert texts.extractfile("notices/file/README.txt").read() == b"notices"
