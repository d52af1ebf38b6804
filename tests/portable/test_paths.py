"""Local paths for the names that a server supplies."""

import pytest

from callfs.runtime.portable import checked_path


@pytest.mark.parametrize("path", ["/etc/passwd", "a//b", "a/", ".", "a/./b", "..", "a/../../b"])
def test_a_path_that_is_not_below_the_root_is_refused(path):
    with pytest.raises(OSError, match="a name is empty"):
        checked_path("/target", path)


def test_other_paths_are_appended():
    assert [checked_path("/target", each) for each in ("", "a/..b")] == ["/target", "/target/a/..b"]
