"""The treatment of each system attribute. Raft nodes replay old commands, so a released entry must never change."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

import callfs
from callfs.metadata.decisions.tree.properties import with_new_headers
from callfs.metadata.export_format import _feature_of_inode
from callfs.metadata.features import Feature
from callfs.metadata.system_attributes import DECLARATIONS, Trait, names_with, of_content
from callfs.model import Inode
from tests.support.commands import Commands

KEPT, DROPPED, COPIED = "survives an overwrite", "ends with an overwrite", "follows the content"

# The treatment, and the formats that an export, a write and a move with the attribute require.
GROUPS = {
    (KEPT, 3, 3, 3): ":access :history :implicit :inherited :locked :quota :retained :settings :storage :stored "
    ":topology :versioning :writer",
    (KEPT, 4, 3, 3): ":arrived :encryption :kept-since :lineage :published",
    (KEPT, 5, 3, 3): ":resumable :sharing :unfinished :withdrawn",
    (KEPT, 6, 3, 3): ":moved :reader-periods",
    (KEPT, 7, 3, 3): ":quota-of-children",
    (DROPPED, 3, 3, 3): ":restored :retention :version",
    (DROPPED, 4, 4, 3): ":public",
    (DROPPED, 6, 6, 3): ":discarded :edits :supplanted",
    (COPIED, 2, 2, 2): "renamed-from",
    (COPIED, 3, 3, 3): ":checksum :etag :imported :meta: :part-checksums :parts :tag: :upload",
    (COPIED, 5, 3, 3): ":crc",
}
EXPECTED = {name: row for row, names in GROUPS.items() for name in names.split()}

# Decisions store some of these in this order.
TRAITS = {
    Trait.NEVER_RETAINED: ":locked",
    Trait.RETAINED_ONLY_IN_VERSION: ":unfinished :version :retention",
    Trait.REMOVED_BY_RESTORE: ":retained :supplanted :discarded :unfinished :inherited",
    Trait.NOT_ROLLED_BACK: ":locked :lineage",
    Trait.KEPT_IN_TRACE: ":access :lineage :restored :edits :moved :supplanted",
    Trait.LISTED: ":version :etag :checksum",
    Trait.DESCRIBES_BYTES: ":stored :etag :checksum :parts :part-checksums :imported",
    Trait.CHECKED_BY_WRITER: ":crc",
}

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
def test_treatment_and_formats(name):
    treatment, *formats = EXPECTED[name]
    make, headers = Commands(), {name + "key" if name.endswith(":") else name: "value"}
    file = Inode(**dict.fromkeys(Inode.__struct_fields__) | {"path": "/f", "headers": headers})
    assert with_new_headers(file, None) == (headers if treatment == KEPT else None)
    assert of_content(headers) == (headers if treatment == COPIED else None)

    write, move = replace(make.put("/f"), headers=headers), make.move("/f", "/g")
    move = replace(move, attributes=replace(move.attributes, headers=headers))
    required = [_feature_of_inode(file), write.required_feature(), move.required_feature()]
    assert required == [Feature[f"FORMAT_{number}"] for number in formats]


def test_traits():
    assert {trait: " ".join(names_with(trait)) for trait in Trait} == TRAITS
