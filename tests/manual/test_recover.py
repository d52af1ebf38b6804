"""The page on the trash and versions."""

import re
from itertools import pairwise

import pytest

from callfs.fs.history.rollback import _PAGE_SIZE
from tests.support.manual import block, blocks, parse
from tests.tiers import sized

pytestmark = pytest.mark.timeout(300)

FILES = sized(_PAGE_SIZE + 10, 1000)
"""The page's example has 1,000 files. A rollback of these still takes several requests."""

RECORDS = f"""
mkdir projects/data
for n in $(seq {FILES}); do echo "record $n" > projects/data/$n.txt; done
callfs sync projects :/projects
"""

RANSOMWARE = """
BEFORE=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)
for file in projects/data/*; do head -c 32 /dev/urandom > $file; done
echo "Pay up" > projects/data/RANSOM.txt
callfs sync projects :/projects
"""


def general(text):
    """Replace the versions and times, which differ in each run."""
    return re.sub(r"[0-9a-f]{24}|\d{4}-\d\d-\d\d [\d:]+", "_", text)


def follow(node, examples):
    """Run blocks, and check that they print what the page shows."""
    outputs = {before.text: each.text for before, each in pairwise(parse("history")) if each.language == "text"}
    for each in examples:
        node.run(each)
        if each in outputs:
            assert general(node.output) == general(outputs[each].replace("1000 files", f"{FILES} files"))


@pytest.fixture
def node(server):
    """A server on which Alice manages a share with the files that the page assumes."""
    server.write("projects/report/summary.txt", "Summary\n")
    server.write("projects/plan.txt", "The real plan\n")
    server.run("callfs mkdir /projects --share-with alice=manage")
    server.as_member().run("callfs sync projects :/projects")
    return server


def test_recover_from_a_mistake(node):
    """A deleted directory, an overwritten file and many encrypted files come back."""
    follow(node, blocks("history", section="Restore a deleted file or directory"))
    node.run("callfs policy set /projects --keep 30d --overwrites")
    follow(node, blocks("history", section="Restore an earlier version"))
    node.run(RECORDS + RANSOMWARE)
    assert f"would be: {FILES} files restored" in node.run("callfs rollback /projects --to $BEFORE --dry-run 2>&1")
    follow(node, blocks("history", section="Roll a directory back"))
    assert not node.path("projects/data/RANSOM.txt").exists()
    node.run("callfs mv /projects/data/100.txt /projects/data/100.txt.locked")
    assert "1 rename undone" in node.run("callfs rollback /projects --to $BEFORE --renames 2>&1")
    assert [node.read(f"projects/data/{n}.txt") for n in range(1, FILES + 1)] == [
        f"record {n}\n" for n in range(1, FILES + 1)
    ]
    assert node.run("callfs cat /projects/report/summary.txt /projects/plan.txt") == "Summary\nThe real plan\n"


def test_undo_one_device(node):
    key = node.run("callfs key create --label laptop").strip()
    node.run("BEFORE=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)")
    for name in ("plan.txt", "RANSOM.txt"):
        node.run(f"curl -fsS -H 'Authorization: Bearer {key}' -X PUT -d junk $BASE/v1/files/projects/{name}")
    node.run("echo Edited | callfs put - /projects/report/summary.txt")
    listing, undoing = blocks("history", section="Undo one device")
    (row,) = (line for line in node.run(listing).splitlines() if line.endswith("laptop"))
    output = node.run(f"KEY_ID={row.split()[0]}\n{undoing}")
    assert output == "1 file restored, 1 new file moved to the trash, 0 newer files left in place.\n"
    assert node.run("callfs cat /projects/report/summary.txt /projects/plan.txt") == "Edited\nThe real plan\n"


@pytest.mark.full
def test_history(node):
    assert re.search(r"keep +7d +/\n", node.run("callfs policy show /projects"))
    node.run("callfs rm -r /projects/report")
    node.run("VERSION=$(callfs trash ls /projects/report --json | jq -r .version)")
    assert "summary.txt" in node.run("callfs trash ls /projects/report --version $VERSION")
    node.run("callfs trash restore /projects/report/summary.txt --to /projects/")
    assert node.client().content("/projects/summary.txt") == b"Summary\n"
    assert re.search(r"keep +30d +/projects\n", node.run(block("history", section="Choose what to keep")))
    node.run("echo Oops | callfs put - /projects/plan.txt")
    node.run("VERSION=$(callfs versions /projects/plan.txt --json | jq -rs '.[0].version')")
    node.run("callfs versions /projects/plan.txt --get $VERSION --output old-plan.txt")
    assert node.read("old-plan.txt") == "The real plan\n"
    assert "0 existing files will expire" in node.run(block("history", section="Let files expire"))
    node.run(block("history", section="Delete permanently"))
    node.as_administrator().run(block("history", "--firm"))

    node.client().stored("/projects/report/final.txt", b"final")
    node.run(block("rest", "/v1/history"))
    assert node.client().content("/projects/final.txt") == b"final"
