"""The header If, taken apart."""

import time

import pytest

from callfs.errors import BadRequest
from callfs.web.webdav.if_header import parse


@pytest.mark.parametrize("beginning", ["", "(", "(not"])
def test_blanks_take_no_time(beginning: str) -> None:
    """A header full of blanks is refused at once: other requests wait meanwhile."""
    before = time.process_time()
    with pytest.raises(BadRequest):
        parse(beginning + " " * 30_000 + "\x80")
    assert time.process_time() - before < 0.5
