"""Shows how an application's tests get a node of their own. Run it with ``pytest etc/example``."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from callfs.client import Client, InvalidPath
from node import ROOT, add_application, running_node


@pytest.fixture
def files(tmp_path: Path) -> Iterator[Client]:
    with running_node(tmp_path) as admin:
        signing_key, _ = add_application(admin)
        with Client(admin.url, signing_key) as client:
            yield client


def test_a_name_cannot_leave_its_directory(files: Client) -> None:
    files.write(f"{ROOT}/alice/cv.txt", b"mine")
    with pytest.raises(InvalidPath):
        files.write(f"{ROOT}/eve/../alice/cv.txt", b"forged")
    assert files.read(f"{ROOT}/alice/cv.txt") == b"mine"
