"""The configurations in the manual are valid."""

import re
from collections.abc import Iterator

import pytest
import yaml

from callfs.config.schema import Config
from tests.config.support import Folder
from tests.support.manual import PAGES, select

SECTIONS = {key.partition(".")[0] for key, _ in Config().items()}
FILES = re.compile(r"(?<=[ :])/(?:etc|run)/[\w./-]+")


def examples() -> Iterator[tuple[str, str]]:
    """Each block that has sections of the configuration, with its page."""
    for page in PAGES:
        for each in select(page):
            if set(re.findall(r"^(\w+):$", each.text, re.MULTILINE)) & SECTIONS:
                yield page, each.text


@pytest.mark.parametrize(("page", "text"), list(examples()))
def test_examples(folder: Folder, page: str, text: str) -> None:
    """Each loads with nothing but API keys added; the files that it names are there."""
    assert set(yaml.safe_load(text)) <= SECTIONS
    for name in FILES.findall(text):
        folder.write(name.lstrip("/"), f"a-secret-of-its-own:{name}")
    placed = FILES.sub(lambda found: f"{folder.path}{found[0]}", text)
    # What the text around such an example has set up before.
    bucket = {} if "s3_bucket_name" in text else {"CALLFS_BACKEND__S3_BUCKET_NAME": "example"}
    folder.load(placed, auth="api_key_users:" not in text, **bucket)
