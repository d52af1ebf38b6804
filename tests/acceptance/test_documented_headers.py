"""The manual names the headers that HEAD returns."""

import re

from tests.support.forking import REPOSITORY

_CONDITIONAL = {"x-callfs-erasure-tolerance", "x-callfs-lost"}


def listed():
    """Return the names in the reference's table, in its order."""
    page = (REPOSITORY / "docs/reference/routes.rst").read_text()
    cells = re.findall(
        r"^(``.*?``)  ", page.partition(".. _entry-headers:")[2].partition("\n.. _")[0], re.MULTILINE
    )
    return [name.lower().replace("*", "order") for cell in cells for name in re.findall("``(.*?)``", cell)]


def head(client, path):
    return {name.lower(): value for name, value in client.request("HEAD", f"/v1/files{path}").headers}


def own(names):
    return {name for name in names if name.startswith("x-callfs-")}


def test_the_reference_lists_the_headers(alice, home):
    stored = {"Content-Disposition": "inline", "Content-Encoding": "br", "Content-Language": "en"}
    alice.put(f"{home}/a", b"a", headers={**stored, "X-CallFS-Tags": "a=b", "X-CallFS-Meta-Order": "1"})
    found, expected = head(alice, f"{home}/a"), set(listed()) - _CONDITIONAL
    assert expected <= found.keys()
    assert own(found) == own(expected)
    assert own(head(alice, home)) == set(listed()[:5])


def test_the_example_in_the_guide(alice, home):
    page = (REPOSITORY / "docs/program/rest.rst").read_text().partition("<entry-headers>")[2].partition("\n.. _")[0]
    shown = {name.lower(): value for name, value in re.findall(r"^    ([\w-]+): (.*)", page, re.MULTILINE)}
    alice.put(f"{home}/hello.txt", b"hello\n", headers={"Content-Type": "text/plain"})
    found = head(alice, f"{home}/hello.txt")
    differing = {name for name, value in shown.items() if found[name] != value}
    assert differing == {"etag", "last-modified", "x-callfs-owner", "x-callfs-mtime"}
