"""Any configuration is loaded, or refused with its problems; nothing else happens to an operator."""

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from callfs.config.environment import variable_name
from callfs.config.loader import load
from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import ConfigurationError
from tests.config.support import AUTH
from tests.support.examples import examples
from tests.tiers import sized

pytestmark = pytest.mark.slow

TEXTS = st.sampled_from(
    ["", " ", "0", "-1", "5s", "1h30m", "10GiB", "1e999", "true", "info", "sqlite", "raft", "redis", "127.0.0.1:0",
     "[::1]:8443", "host:99999", ":80", "http://[", "https://a.example/b?c#d", "10.0.0.0/33", "a=b,c", "a/..",
     "postgres://u:p@h/d", "host=h password='", "s3", "٣", "\x00", "\ud7ff", "a" * 300]
)  # fmt: skip
scalars = st.none() | st.booleans() | st.integers() | st.floats() | TEXTS | st.text(max_size=5)
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS | st.just("file"), inner, max_size=3),
    max_leaves=6,
)
settings = st.dictionaries(st.sampled_from(sorted(VALUE_TYPES)), values, max_size=6)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with nothing in it but what the tests write."""
    return tmp_path_factory.mktemp("configuration")


def loaded_or_refused(folder: Path, name: str, content: bytes, environ: dict[str, str] | None = None) -> None:
    """Load a file; each problem of one that can't be used has a text."""
    path = folder / name
    path.write_bytes(content)
    problems = ["none"]
    try:
        load(path, {**AUTH, **(environ or {})}, folder, folder / "none.yaml")
    except ConfigurationError as error:
        problems = [str(problem) for problem in error.problems]
    assert problems
    assert all(problems)


def as_tree(given: dict[str, Any]) -> dict[str, Any]:
    """Settings in their sections."""
    tree: dict[str, Any] = {}
    for key, value in given.items():
        section, _, name = key.partition(".")
        tree.setdefault(section, {})[name] = value
    return tree


@examples(sized(60, 200))
@given(settings, st.dictionaries(st.sampled_from(sorted(VALUE_TYPES)), TEXTS.filter(lambda text: "\0" not in text)))
def test_any_values(folder: Path, in_file: dict[str, Any], in_environment: dict[str, str]) -> None:
    """Whatever a known key is set to, in the file or the environment."""
    environ = {variable_name(key): text for key, text in in_environment.items()}
    tree = as_tree(in_file)
    with contextlib.suppress(yaml.YAMLError):
        loaded_or_refused(folder, "config.yaml", yaml.safe_dump(tree, allow_unicode=True).encode(), environ)
    loaded_or_refused(folder, "config.json", json.dumps(tree).encode())


@examples(200)
@given(
    st.lists(st.sampled_from([*"\n\t:-?&*!|>{}[],#'\"%@ ", "  ", "<<: ", "log:", "&a ", "*a", "!!int ", "1", "~",
                              "=", "!!float ", "!!timestamp ", "!!binary ", "!!set ", "!!omap ", "!!bool ",
                              "2024-01-01", "0o8", "1:60", "---\n", "...\n", "\xff", "\ufeff"]), max_size=30)
    .map("".join)
)  # fmt: skip
def test_any_text(folder: Path, text: str) -> None:
    """Whatever the file is."""
    for name in ("config.yaml", "config.json"):
        loaded_or_refused(folder, name, text.encode("latin-1", "replace"))
        loaded_or_refused(folder, name, text.encode())
