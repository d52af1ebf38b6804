"""Variables with the quotes, spaces and carriage returns that an environment file keeps."""

import re

import pytest

from callfs.client.servers import InvalidLogin, find_server
from callfs.config.sources import ConfigurationError
from tests.config.support import AUTH, Folder

SECRET = "a-secret-that-is-long-enough"
FORMS = [
    ("{} ", "ends with a space"),
    ("{}\t", "ends with a space"),
    ("{}\u00a0", "ends with a space"),
    (" {}", "starts with a space"),
    ("{}\r", "carriage return"),
    ("{}\n", "line break"),
    ("{}  # a note", "comment"),
    ('"{}"', "quotes"),
    ("'{}'", "quotes"),
    ("\u201c{}\u201d", "quotes"),
]


@pytest.mark.parametrize(("form", "cause"), FORMS)
@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("CALLFS_BACKEND__LOCALFS_ROOT_PATH", "/mnt/disk"),
        ("CALLFS_METADATA_STORE__SQLITE_PATH", "/mnt/disk/db"),
        ("CALLFS_METADATA_STORE__REDIS_PASSWORD", SECRET),
        ("CALLFS_ROOT_PASSWORD", SECRET),
        ("CALLFS_ROOT_PASSWORD_FILE", "/run/secret"),
        ("CALLFS_LOG__LEVEL", "info"),
    ],
)
def test_the_problem_names_the_variable_and_the_cause(folder: Folder, variable, value, form, cause):
    user = {"CALLFS_ROOT_USER": "app"} if variable.startswith("CALLFS_ROOT") else {}
    problem = folder.problem(**user, **{variable: form.format(value)})
    assert cause in problem
    assert problem.endswith(f"(environment {variable})")
    assert SECRET not in problem


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("CALLFS_SERVER__CORS_ORIGINS", '"https://a.example,https://b.example"'),
        ("CALLFS_AUTH__API_KEYS", f'{SECRET},"{SECRET}2"'),
        ("CALLFS_AUTH__API_KEY_USERS__BOB", f'"{SECRET}"'),
        ("CALLFS_INSTANCE_DISCOVERY__PEER_ENDPOINTS", """'{"a": "http://a"}'"""),
    ],
)
def test_quotes_in_lists_and_maps(folder: Folder, variable, value):
    assert "quotes" in folder.problem(**{variable: value})


def test_windows_line_endings_are_not_reported_as_a_missing_key(folder: Folder):
    secrets = {name: value for name, value in AUTH.items() if "API_KEY" not in name}
    problems = folder.problems(auth=False, CALLFS_ROOT_USER="app\r", CALLFS_ROOT_PASSWORD=f"{SECRET}\r", **secrets)
    assert ["carriage return" in each for each in problems] == [True, True]


def test_whitespace_that_changes_nothing_is_accepted(folder: Folder):
    config = folder.load(CALLFS_ERASURE__ENABLED="true\r", CALLFS_BUCKETS="one, two ").config
    assert (config.erasure.enabled, config.s3.buckets) == (True, ("one", "two"))


def test_files_can_hold_such_a_value(folder: Folder):
    secret = folder.write("secret", f'"{SECRET}"\n')
    settings = "backend: {localfs_root_path: '/mnt/disk '}"
    config = folder.load(settings, CALLFS_ROOT_USER="app", CALLFS_ROOT_PASSWORD_FILE=str(secret)).config
    assert str(config.backend.localfs_root_path) == "/mnt/disk "
    assert config.auth.root_password.reveal() == f'"{SECRET}"'


@pytest.mark.parametrize("form", ["{} ", "{}\u00a0", " {}", '"{}"', "'{}'", "{}  # a note", "{} #raid"])
@pytest.mark.parametrize("key", ["backend.localfs_root_path", "metadata_store.sqlite_path"])
def test_the_advice_for_a_used_path_finds_its_data(folder: Folder, key, form):
    used = folder.write(name := form.format("d\u00e4ta\U0001f4be"), "")
    with pytest.raises(ConfigurationError) as caught:
        folder.load(**{f"CALLFS_{key.replace('.', '__').upper()}": name})
    advice = str(caught.value.problems[0])
    value = re.search("remove the variable, and give the setting the value (.*) in the configuration", advice)[1]
    assert f"The data is in {value}. Before you correct the variable, stop the node and move" in advice
    section, setting = key.split(".")
    elsewhere = folder.write("other/config.yaml", f"{section}:\n  {setting}: {value}\n")
    assert getattr(getattr(folder.load(given=elsewhere).config, section), setting) == used


def test_the_advice_keeps_a_secret_exactly(folder: Folder):
    advice = folder.problem(CALLFS_METADATA_STORE__REDIS_PASSWORD=(secret := f'"{SECRET}\\n" '))
    assert "remove the variable, and write the value in double quotes" in advice
    assert "each double quote or backslash in the value needs a backslash" in advice
    config = folder.load(rf'metadata_store: {{redis_password: "\"{SECRET}\\n\" "}}').config
    assert config.metadata_store.redis_password.reveal() == secret


def test_only_a_path_has_comments_without_a_space(folder: Folder):
    assert "comment" in folder.problem(CALLFS_BACKEND__LOCALFS_ROOT_PATH="/mnt/disk #raid")
    assert "comment" in folder.problem(CALLFS_ROOT_USER="app", CALLFS_ROOT_PASSWORD_FILE="/run/secret #app")
    config = folder.load(
        CALLFS_METADATA_STORE__REDIS_PASSWORD=f"{SECRET} #1", CALLFS_BACKEND__LOCALFS_ROOT_PATH="/mnt/disk#1"
    ).config
    assert config.metadata_store.redis_password.reveal() == f"{SECRET} #1"
    assert config.backend.localfs_root_path.name == "disk#1"


def test_the_variables_of_a_client():
    environ = {"CALLFS_CLIENT_URL": "http://a\r", "CALLFS_CLIENT_KEY": "key\r"}
    server = find_server("", environ)
    assert (server.url, server.key) == ("http://a", "key")
    for variable in (*environ, "CALLFS_CLIENT_CA_FILE"):
        with pytest.raises(InvalidLogin, match=f"{variable} includes the quotes"):
            find_server("", environ | {variable: '"value"'})
