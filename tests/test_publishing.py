"""The visitors that a bucket's publication admits. Each page of a listing or an archive asks again."""

import pytest
from msgspec.structs import replace

from callfs.publishing import LISTER, VISITOR, Publication, PublicPolicy


@pytest.mark.parametrize(
    ("downloads", "listings", "expected"),
    [
        (("*",), (), [False, False, False]),
        ((), ("",), [False, True, False]),
        (("d/*.png",), ("",), [False, True, False]),
        (("d*",), ("d/e",), [False, True, False]),
        (("d*",), ("d/",), [False, True, True]),
    ],
)
def test_admitted_visitors(downloads, listings, expected):
    publication = Publication(PublicPolicy(downloads, listings))
    assert [publication.admits(each) for each in (VISITOR, LISTER, replace(LISTER, scope="/b/d"))] == expected
