"""The key file and the keyring."""

import os
import secrets
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.encryption.key_file import add_key, load_keyring
from callfs.encryption.keys import Key, Keyring
from callfs.errors import KeysUnusable, KeyUnavailable, PeerUnavailable
from tests.support.disk_calls import DiskCalls
from tests.support.encryption import KEYS


@pytest.fixture
def path(tmp_path):
    add_key(tmp_path / "keys", secrets.token_bytes)
    return tmp_path / "keys"


def test_keys_are_only_appended(path):
    before = path.read_bytes()
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o640)
    key = add_key(path, secrets.token_bytes)
    assert path.read_bytes().startswith(before)
    assert (key.number, load_keyring(path).loaded[2].secret, path.stat().st_mode & 0o777) == (2, key.secret, 0o640)


def test_a_new_key_is_durable(path):
    with DiskCalls(path.parent) as calls:
        add_key(path, secrets.token_bytes)
    assert "keys.new" in {call.path for call in calls.of("fsync")}
    assert [call for call in calls.lost_names() if call.kind == "rename"] == []


def test_concurrent_additions_lose_no_key_and_stop_at_the_limit(path):
    with ThreadPoolExecutor(8) as pool:
        keys = list(pool.map(lambda _: add_key(path, secrets.token_bytes), range(30)))
    assert {key.number: key.fingerprint for key in keys}.items() < load_keyring(path).fingerprints.items()
    before = path.read_bytes()
    with pytest.raises(KeysUnusable, match="last possible"):
        add_key(path, secrets.token_bytes)
    assert (path.read_bytes(), len(load_keyring(path).loaded)) == (before, 31)


def test_a_link_keeps_leading_to_the_keys(path):
    (link := path.with_name("link")).symlink_to(path)
    add_key(link, secrets.token_bytes)
    assert link.is_symlink()
    assert len(load_keyring(path).loaded) == 2


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: f"\n\n  {text.upper()}".rstrip().encode(),
        lambda text: (text + text).replace(" ", "\t ").encode(),
    ],
)
def test_a_copy_from_an_editor_has_the_same_keys(path, save):
    fingerprints = load_keyring(path).fingerprints
    path.write_bytes(save(path.read_text()))
    assert load_keyring(path).fingerprints == fingerprints
    key = add_key(path, secrets.token_bytes)
    assert load_keyring(path).fingerprints == fingerprints | {2: key.fingerprint}


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        (lambda line: line[:9] + ("0" if line[9] != "0" else "1") + line[10:], "does not match its checksum"),
        (lambda line: "2" + line[1:], "does not match its checksum"),
        (lambda line: line[:-3], "line 1 .* is not a key"),
        (lambda line: "32" + line[1:], "is not a key"),
        (lambda line: "server:\n  listen_addr: x", "is not a key"),
        (lambda line: line + "\n" * 70_000, "larger than 64 KiB"),
        (lambda line: "é\udcff", "not UTF-8"),
    ],
)
def test_a_damaged_file_is_named_and_left_alone(path, damage, cause):
    line = path.read_text().splitlines()[1]
    path.write_bytes(data := damage(line).encode(errors="surrogateescape"))
    for use in (load_keyring, lambda path: add_key(path, secrets.token_bytes)):
        with pytest.raises(KeysUnusable, match=cause) as caught:
            use(path)
        assert line[12:40] not in str(caught.value)
    assert path.read_bytes() == data


def test_two_keys_cannot_share_a_number(path):
    add_key(other := path.with_name("other"), secrets.token_bytes)
    path.write_text(path.read_text() + other.read_text())
    with pytest.raises(KeysUnusable, match="a second key 1"):
        load_keyring(path)


def test_a_missing_or_empty_file_has_no_keys(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "empty").touch()
    for name, cause in (("none", "No such file"), ("empty", "no key"), ("pipe", "no key"), ("", "Is a directory")):
        with pytest.raises(KeysUnusable, match=cause):
            load_keyring(tmp_path / name)


def test_a_copy_with_the_temporary_name_is_not_replaced(path):
    (copy := path.with_name("keys.new")).write_text("other keys")
    with pytest.raises(KeysUnusable, match="in the way"):
        add_key(path, secrets.token_bytes)
    assert copy.read_text() == "other keys"


def test_a_key_is_usable_only_once_its_fingerprint_is_confirmed(path):
    keys, other = Keyring(KEYS, path), Key(2, bytes(32))
    for fingerprints, cause in (({2: other.fingerprint}, "a different key 2"), ({3: "ab"}, "does not have it")):
        with pytest.raises(KeysUnusable, match=cause):
            keys.confirm({1: KEYS[0].fingerprint} | fingerprints)
    with pytest.raises(KeyUnavailable) as caught:
        keys.key(1)
    assert not isinstance(caught.value, PeerUnavailable)  # which the scrubber takes for a failing disk
    keys.confirm({2: KEYS[1].fingerprint})
    with pytest.raises(KeysUnusable):
        keys.adopt([other])
    assert keys.confirmed == {2: KEYS[1]}
