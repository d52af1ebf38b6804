"""A released command version keeps its rules, because nodes replay old log entries."""

from callfs.metadata.features import COMMAND_VERSION, LATEST_RULES, rules_of


def test_released_versions_keep_their_rules():
    assert [rules_of(version) for version in range(1, 11)] == [1, 2, 2, 2, 2, 3, 4, 5, 6, 7]


def test_the_latest_version_has_the_latest_rules():
    assert rules_of(COMMAND_VERSION) == LATEST_RULES
