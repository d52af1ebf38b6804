"""Amounts in messages."""

import pytest

from callfs.runtime.quantities import bytes_from_text, excess_text


@pytest.mark.parametrize(
    ("limit", "text"),
    [("50GB", "2.5 MB over the limit of 50.0 GB"), ("50GiB", "2.4 MiB over the limit of 50.0 GiB")],
)
def test_a_quota_is_shown_in_the_units_in_which_it_was_set(limit, text):
    size = bytes_from_text(limit)
    assert excess_text(size + 2_500_000, size, "bytes") == text
