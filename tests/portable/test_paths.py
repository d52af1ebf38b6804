"""Local paths for the names that a server supplies."""

import pytest

from callfs.client import safe_local_join
from callfs.runtime.portable import checked_path


@pytest.mark.parametrize("path", ["/etc/passwd", "a//b", "a/", ".", "a/./b", "..", "a/../../b"])
def test_a_path_that_is_not_below_the_root_is_refused(path):
    with pytest.raises(OSError, match="a name is empty"):
        checked_path("/target", path)


def test_other_paths_are_appended():
    assert [checked_path("/target", each) for each in ("", "a/..b")] == ["/target", "/target/a/..b"]


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "/a"])
def test_a_name_that_is_not_one_segment_is_not_joined(name):
    with pytest.raises(OSError, match="a name is empty"):
        safe_local_join("/target", name)


def test_names_are_joined(tmp_path):
    assert (safe_local_join(tmp_path, "a", "b"), safe_local_join("", "a")) == (f"{tmp_path}/a/b", "./a")
