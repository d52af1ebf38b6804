"""The treatment of each system attribute. A change of an entry needs a new format."""

import re
from pathlib import Path

import pytest

import callfs
from callfs.metadata.decisions.tree.properties import with_new_headers
from callfs.metadata.system_attributes import DECLARATIONS, Trait, names_with, of_content
from callfs.model import Inode

KEPT, DROPPED, COPIED = "survives an overwrite", "ends with an overwrite", "follows the content"

GROUPS = {
    KEPT: ":access :history :implicit :inherited :locked :quota :retained :settings :storage :stored :topology "
    ":versioning :writer :arrived :encryption :kept-since :lineage :published :resumable :sharing :unfinished "
    ":withdrawn :moved :reader-periods :quota-of-children :ignored-mode :closed-at :limited-at :noncurrent-since "
    ":series :outdated "
    ":storage-expiry :expiry-restarted",
    DROPPED: ":restored :retention :version :public :discarded :edits :supplanted :sha256",
    COPIED: "renamed-from :checksum :etag :imported :meta: :part-checksums :parts :tag: :upload :crc",
}
EXPECTED = {name: row for row, names in GROUPS.items() for name in names.split()}

# Decisions store some of these in this order.
TRAITS = {
    Trait.NEVER_RETAINED: ":locked",
    Trait.RETAINED_ONLY_IN_VERSION: ":unfinished :version :retention",
    Trait.REMOVED_BY_RESTORE: ":outdated :retained :supplanted :discarded :noncurrent-since :unfinished :inherited",
    Trait.NOT_ROLLED_BACK: ":locked :lineage",
    Trait.KEPT_IN_TRACE: ":access :lineage :restored :edits :moved :supplanted :noncurrent-since",
    Trait.LISTED: ":version :etag :checksum",
    Trait.DESCRIBES_BYTES: ":stored :etag :checksum :parts :part-checksums :imported",
    Trait.DIRECTORY_SETTING: ":access :published :storage :quota :quota-of-children :limited-at :storage-expiry "
    ":history :kept-since :withdrawn :reader-periods :ignored-mode :closed-at :versioning :implicit "
    ":settings :sharing",
    Trait.NOT_IN_OUTDATED: ":access :published :storage-expiry :settings",
}

# A directory that replaces another does not inherit these. They belong to files, items, the root or its own past.
NOT_DIRECTORY_SETTINGS = (
    ":locked :stored :topology :encryption :writer :lineage :series :outdated :retained :moved :noncurrent-since "
    ":unfinished :resumable :inherited :arrived :expiry-restarted"
)

# Strings that only look like attributes, by the start of their file's path.
OTHER_NAMES = {
    ":memory:": "",
    ":start": "metadata/sqlite/",
    ":public": "config/",
    ":type": "cli/importing/",
    **dict.fromkeys((":authority", ":method", ":path", ":scheme", ":status"), "web/server/"),
}


def test_each_attribute_in_the_source_is_declared_and_spelled_once():
    package = Path(callfs.__file__).parent
    found = [
        name
        for path in package.rglob("*.py")
        for name in re.findall(r'"(:[a-zA-Z][\w:.-]*)["{]', path.read_text())
        if not str(path.relative_to(package)).startswith(OTHER_NAMES.get(name, ()))
    ]
    assert sorted([*found, "renamed-from"]) == sorted(DECLARATIONS) == sorted(EXPECTED)


@pytest.mark.parametrize("name", EXPECTED)
def test_treatment(name):
    treatment = EXPECTED[name]
    headers = {name + "key" if name.endswith(":") else name: "value"}
    file = Inode(**dict.fromkeys(Inode.__struct_fields__) | {"path": "/f", "headers": headers})
    assert with_new_headers(file, None) == (headers if treatment == KEPT else None)
    assert of_content(headers) == (headers if treatment == COPIED else None)


def test_each_attribute_of_an_inode_is_a_directory_setting_or_not():
    assert set(GROUPS[KEPT].split()) - set(names_with(Trait.DIRECTORY_SETTING)) == set(
        NOT_DIRECTORY_SETTINGS.split()
    )


def test_traits():
    assert {trait: " ".join(names_with(trait)) for trait in Trait} == TRAITS
