"""The thumbnail cache while the disks are encrypted."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from callfs.fs.thumbnails.cache import FILE_NAME, Cache
from tests.support.encryption import KEYS, files_with

NAME, VALUE = "a-content-id-320", b"the pixels of a private picture"


def opened(directory, key, max_bytes=1 << 20):
    cache = Cache(directory, max_bytes, lambda _: 0)
    cache.encryption_key = key
    return closing(cache)


def test_names_and_values_are_hidden_and_survive_a_restart(tmp_path):
    with opened(tmp_path, KEYS[0]) as cache:
        cache.put(NAME, VALUE)
        assert files_with(VALUE, tmp_path) == files_with(NAME.encode(), tmp_path) == []
    with opened(tmp_path, KEYS[0]) as cache:
        cache.discard_outdated()
        assert cache.get(NAME) == VALUE


def test_sources_are_hidden_and_survive_a_restart(tmp_path):
    with opened(tmp_path, KEYS[0]) as cache:
        cache.put(NAME, VALUE, b"eve's file")
        cache.put("other", VALUE, b"bob's file")
        assert files_with(b"eve's file", tmp_path) == []
    with opened(tmp_path, KEYS[0]) as cache:
        cache.remove([name for name, source in cache.unchecked("", 10) if source == b"eve's file"])
        assert (cache.get(NAME), cache.get("other")) == (None, VALUE)


def test_places_are_hidden_and_survive_a_restart(tmp_path):
    with opened(tmp_path, KEYS[0]) as cache:
        cache.put(NAME, VALUE, b"source")
        [(name, _)] = cache.unchecked("", 10)
        cache.set_places({name: "/customer/avatar"})
        cache.mark_changed(["/custom", "/customer/other"], "cursor")
        assert files_with(b"customer", tmp_path) == []
    with opened(tmp_path, KEYS[0]) as cache:
        assert (cache.cursor(), cache.unchecked("", 10)) == ("cursor", [])
        cache.mark_changed(["/customer"], "cursor")
        assert cache.unchecked("", 10) == [(name, b"source")]


def test_a_value_under_another_name_is_a_miss(tmp_path):
    with opened(tmp_path, KEYS[0]) as cache:
        cache.put(NAME, VALUE)
        cache.put("other", b"other")
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database, database:
        database.execute("UPDATE entries SET value = (SELECT value FROM entries ORDER BY length(value) DESC)")
    with opened(tmp_path, KEYS[0]) as cache:
        assert (cache.get(NAME), cache.get("other")) == (VALUE, None)


def test_the_first_use_under_a_new_key_replaces_the_database(tmp_path):
    with opened(tmp_path, None) as cache:
        for key in (None, KEYS[0], KEYS[1]):
            cache.encryption_key = key
            assert cache.get(NAME) is None
            cache.put(NAME, VALUE)
            assert cache.get(NAME) == VALUE
            assert bool(files_with(VALUE, tmp_path)) == (key is None)


@pytest.mark.parametrize(("old", "new"), [(None, KEYS[0]), (KEYS[0], KEYS[1]), (KEYS[0], None)])
def test_a_crashed_cache_of_another_key_is_deleted_even_if_caching_is_off(tmp_path, old, new):
    (tmp_path / "running").mkdir()
    with opened(tmp_path / "running", old) as cache:
        cache.put(NAME, VALUE)
        crashed = shutil.copytree(tmp_path / "running", tmp_path / "crashed")
    assert (crashed / f"{FILE_NAME}-wal").exists()
    with opened(crashed, new, max_bytes=0) as cache:
        cache.discard_outdated()
    assert list(crashed.iterdir()) == []
