"""Every result equals that of 0.4.0, except for the differences that this module declares."""

from pathlib import Path

import pytest

from tests.acceptance.readers.front_ends import FRONT_ENDS
from tests.acceptance.readers.matrix import UNCHANGED, parse, running_team

RELEASED = parse(Path(__file__).with_name("released.txt").read_text())
CLIENTS = ("python", "cli", "fsspec")


def refused_overwrite_changes_nothing(case, result):
    """A tree that a client copies is many writes, and keeps those that have succeeded."""
    return UNCHANGED if case.operation != "tree" and result.startswith("!") else result


def move_over_ones_private_file_does_not_open_it(case, result):
    if case.operation == "move" and case.target == "600a" and result != UNCHANGED:
        return case.target
    return result


def entries_of_a_tree_keep_their_modes(case, result):
    if case.operation != "tree":
        return result
    return result.replace("a/644", "a/755").replace("a/600/600/600", "a/755/600/644")


def fsspec_reports_private_results(case, result):
    if case.front_end != "fsspec" or result[0] in "!-":
        return result
    is_chosen = (case.operation, case.source, case.target) == ("upload", "private", "new")
    is_copied = case.operation == "tree" or (case.operation == "copy" and case.source != "open")
    return result + "P" * (is_chosen or is_copied)


def local_mode_makes_nothing_private(case, result):
    return "644aS" if (case.operation, case.target, result) == ("upload", "new", "600aP") else result


def copy_out_of_a_home_gets_the_directorys_readers(case, result):
    states_intent = case.operation in ("copy", "tree") and case.front_end in ("webdav", "cli", "fsspec")
    if not states_intent or case.source != "home" or case.target.startswith("600"):
        return result
    result = expected(case._replace(source="open"), FOR_EVERYONE)
    return result + "S" * (case.front_end != "webdav" and not case.is_full)


def every_move_is_a_save(case, result):
    if case.operation == "move" and result != UNCHANGED:
        return RELEASED[case._replace(front_end="webdav")]
    return result


def replaced_file_keeps_its_owner(case, result):
    """Ann cannot take over a file of Ben's by moving it over her own."""
    if case.operation == "move" and case.source != "bens" and case.target != "new" and result.startswith("644"):
        return case.target
    return result


FOR_EVERYONE = (
    refused_overwrite_changes_nothing,
    move_over_ones_private_file_does_not_open_it,
    entries_of_a_tree_keep_their_modes,
    fsspec_reports_private_results,
)
DIFFERENCES = (
    *FOR_EVERYONE,
    local_mode_makes_nothing_private,
    copy_out_of_a_home_gets_the_directorys_readers,
    every_move_is_a_save,
    replaced_file_keeps_its_owner,
)


def expected(case, differences):
    result = RELEASED[case]
    for difference in differences:
        result = difference(case, result)
    return result


def check(table, expect):
    results = parse(table)
    wrong = [f"{case}: {found}, not {expect(case)}" for case, found in results.items() if found != expect(case)]
    assert results
    assert not wrong, "\n".join(wrong)


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with running_team(tmp_path_factory.mktemp("readers")) as team:
        yield team


@pytest.mark.parametrize("front_end", FRONT_ENDS)
def test_matrix(team, front_end):
    check(team.table(front_end), lambda case: expected(case, DIFFERENCES))


@pytest.mark.parametrize(
    ("front_end", "intent"), [("rest", "source"), ("rest", "keep"), ("copies", "source"), ("webdav", "private")]
)
def test_an_intent_has_one_result_in_every_front_end(team, front_end, intent):
    def expect(case):
        source = {"source": case.source, "private": "private", "keep": "open"}[intent]
        if case.source == "private":
            source = "private"
        return expected(case._replace(front_end="webdav", source=source), DIFFERENCES)

    check(team.table(front_end, ["copy"], headers={"X-CallFS-Readers": intent}), expect)
