"""The guide "Recover from a mistake" and the page on the history."""

import re
from itertools import pairwise

import pytest

from tests.support.manual import blocks, parse

pytestmark = pytest.mark.timeout(300)


def general(text):
    """Replace the versions and times, which differ in each run."""
    return re.sub(r"[0-9a-f]{24}|\d{4}-\d\d-\d\d [\d:]+", "_", text)


def test_recover_from_a_mistake(node):
    """Every command runs on a new installation, and prints what the guide shows."""
    outputs = {before.text: each.text for before, each in pairwise(parse("recover")) if each.language == "text"}
    for each in blocks("recover"):
        node.run(each)
        if each in outputs:
            assert general(node.output) == general(outputs[each])
    assert [node.read(f"projects/data/{n}.txt") for n in range(1, 1001)] == [
        f"record {n}\n" for n in range(1, 1001)
    ]
    assert node.run("callfs cat /projects/report/summary.txt /projects/plan.txt") == "Summary\nThe real plan\n"


def test_history(node):
    node.run('echo "$KEY" | callfs login "$BASE"')
    assert re.search(r"keep +7d +/\n", node.run("callfs policy show /"))
    for each in blocks("history"):
        node.run(each)
    assert node.read("first-draft.txt") == "draft\n"
    assert node.run("callfs cat /projects/final.txt") == "final\n"
