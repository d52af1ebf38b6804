"""Settings and files that only earlier releases needed keep their meaning, and get a note."""

import pytest

from callfs.config.environment import variable_name
from callfs.config.files import read_file
from callfs.config.merge import flatten_tree
from callfs.config.sources import Origin


def test_a_current_configuration_has_no_note(folder):
    folder.write("config.yaml", "raft: {data_dir: ~/raft}".encode("utf-8-sig"))
    assert folder.load().conversions == ()


def test_a_removed_setting_is_dropped(folder):
    loaded = folder.load(text := "erasure:\n  shard_path: /s\n")
    (note,) = loaded.conversions
    assert note.startswith("erasure.shard_path: has no effect")
    assert note.endswith("config.yaml, line 2)")
    assert (loaded.warnings, loaded.all_warnings[-1]) == ((), note)
    assert loaded.path.read_text() == text
    assert flatten_tree(read_file(loaded.path).tree, Origin("", folder.path, str))[1] == []


@pytest.mark.parametrize("name", ["~", "$HOME"])
def test_a_directory_with_a_literal_name_stays_in_use(folder, name):
    (directory := folder.path / name).mkdir()
    folder.write("path", f"{name}/db\n")
    loaded = folder.load(
        f"raft: {{data_dir: {name}/raft}}\nmetadata_store: {{sqlite_path: {{file: path}}}}",
        CALLFS_BACKEND__LOCALFS_ROOT_PATH=name,
        CALLFS_SFTP__HOST_KEY_FILES=f"/key,{name}/key",
    )
    config = loaded.config
    assert (config.raft.data_dir, config.metadata_store.sqlite_path) == (directory / "raft", directory / "db")
    assert config.backend.localfs_root_path == directory
    assert [str(each) for each in config.sftp.host_key_files] == ["/key", f"{directory}/key"]
    assert ["write the full path" in each for each in loaded.conversions] == [True] * 4
    assert folder.load(f"raft: {{data_dir: {directory}/raft}}").conversions == ()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-32"])
def test_each_converted_file_is_named_once(folder, encoding):
    text = "auth: {api_key_users: {bob: {file: key}}}\nencryption: {key_file: keys}"
    files = {"config.yaml": text, "key": "k" * 20, "keys": "#"}
    paths = [folder.write(name, content.encode(encoding)) for name, content in files.items()]
    loaded = folder.load(CALLFS_METADATA_STORE__REDIS_PASSWORD__FILE="key")
    assert [key.reveal() for key in loaded.config.auth.api_key_users["bob"]] == ["k" * 20]
    assert [each.split()[0] for each in loaded.conversions] == [str(each) for each in paths]
    assert all(each.endswith("save it as UTF-8") for each in loaded.conversions)


def test_damaged_utf_16_is_refused(folder):
    folder.write("config.yaml", "log: {}".encode("utf-16")[:-1])
    assert "save it as UTF-8" in folder.problem()


REPLACEMENTS = {
    "server.strict_paths": "let the client resolve",
    "limits.protect_fresh_history": "--purgeable",
    "auth.stored_users": "auth.api_key_users",
    "auth.restrict_new_users": "--unrestricted",
}


@pytest.mark.parametrize("key", REPLACEMENTS)
@pytest.mark.parametrize("value", ["true", "false", "[nonsense]"])
def test_a_removed_flag_gets_a_note_unless_it_asks_for_the_only_behavior(folder, key, value):
    section, name = key.split(".")
    for loaded in (
        folder.load(f"{section}: {{{name}: {value}}}"),
        folder.load("{}", **{variable_name(key): value}),
    ):
        assert loaded.warnings == ()
        assert [REPLACEMENTS[key] in note for note in loaded.conversions] == ([] if value == "true" else [True])


@pytest.mark.parametrize(
    ("value", "seconds", "has_note"),
    [("7d", 7 * 86_400, False), ("0", 0, True), ("30d", 30 * 86_400, True), ("[nonsense]", 7 * 86_400, True)],
)
def test_the_former_period_of_a_new_store_still_reaches_the_root(folder, value, seconds, has_note):
    for loaded in (
        folder.load(f"metadata_store: {{initial_keep: {value}}}"),
        folder.load("{}", CALLFS_METADATA_STORE__INITIAL_KEEP=value),
    ):
        assert loaded.config.default_keep_seconds == seconds
        assert ["policy set /" in note for note in loaded.conversions] == [True] * has_note


def test_the_former_period_of_a_new_store_needs_its_unit_too(folder):
    (mistake,) = folder.load("metadata_store: {initial_keep: 6m}").mistakes
    assert mistake.startswith("metadata_store.initial_keep: 6m means minutes")
