"""The conventions that hold for every command: help, ``--server``, units, verbs and ``--json``."""

import json
import os
import re
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from callfs.cli import COMMANDS, files, main
from callfs.cli.quantities import Duration, Size, Time
from callfs.cli.verbs import SYNONYMS
from tests.support.daemon import callfs


def walk(group, prefix=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield prefix + name, command
        if isinstance(command, click.Group):
            yield from walk(command, f"{prefix}{name} ")


TREE = dict(walk(main))
LEAVES = {name: command for name, command in TREE.items() if not isinstance(command, click.Group)}

WITHOUT_LOGIN = {
    "they work on this machine's files": "serve server config tls completion metadata backup restore export fsck "
    "setup import where doctor healthcheck version",
    "their routes accept only the internal secret": "cluster node redundancy rebalance replication erasure "
    "encryption repair",
}
WITHOUT_JSON = {
    "the exit status is the result": "cp, mv, rm, mkdir, chmod, chown, grant, revoke, upload delete, user passwd, "
    "user remove, group add, group remove, key revoke, webhook enable, webhook remove, config validate, "
    "node forget, node undrain, cluster remove, cluster transfer-leader, metadata import",
    "the output is already data": "cat, completion, config show, metadata export, metadata find, cluster token",
    "the output is that of another command": "lock",
    "ls -r --json has the same entries": "tree",
    "they set up or run a node": "serve, server, config init, tls self-signed, cluster init, cluster join, "
    "cluster recover, cluster renew, setup",
}


def options(command):
    return {spelling: each for each in command.params if isinstance(each, click.Option) for spelling in each.opts}


def invoke(*arguments):
    return CliRunner().invoke(main, arguments, catch_exceptions=False, prog_name="callfs")


def listed(text):
    return re.findall(r"^  ([a-z]+)  ", text, re.MULTILINE)


@pytest.mark.parametrize("option", ["-h", "--help"])
def test_the_help_fits_a_screen(option):
    text = invoke(option).stdout
    assert len(text.splitlines()) <= 36
    assert "--help-all" in text
    assert listed(text)[:2] == ["login", "ls"]
    assert not {"doctor", "healthcheck", "fsck", "replication", "erasure", "upload", "tls"} & set(listed(text))


def test_the_full_help_lists_every_command_once():
    text = invoke("--help-all").stdout
    assert sorted(listed(text)) == sorted([*COMMANDS, *files.COMMANDS])
    assert "--config" in text
    assert "Exit status" in text


@pytest.mark.parametrize("is_configured", [False, True])
def test_without_a_command_or_configuration_the_help_is_shown(tmp_path, is_configured):
    if is_configured:
        (tmp_path / "config.yaml").write_text("log: {level: nonsense}")
    done = callfs(folder=tmp_path, environment={"CALLFS_CLIENT_KEY": "unused"})
    assert (done.returncode, done.stdout) == (2, "")
    assert ("--help-all" in done.stderr) != is_configured


@pytest.mark.parametrize("name", TREE)
def test_server_is_accepted_or_refused(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if name.split()[0] not in " ".join(WITHOUT_LOGIN.values()).split():
        assert "--server" in options(TREE[name])
        return
    assert "--server" not in options(TREE[name])
    done = invoke("--server", "work", *name.split())
    assert (done.exit_code, os.listdir()) == (2, [])
    assert "does not take --server" in done.stderr


def test_json_is_missing_only_on_purpose():
    missing = {name for name, command in LEAVES.items() if "--json" not in options(command)}
    assert missing == set(", ".join(WITHOUT_JSON.values()).split(", "))


@pytest.mark.parametrize("name", [name for name in TREE if name not in LEAVES])
def test_verbs_have_synonyms_that_the_help_omits(name):
    group = TREE[name]
    for verb, command in group.commands.items():
        for synonym in SYNONYMS.get(verb, ()):
            assert group.get_command(click.Context(group), synonym) is command
            assert invoke(*name.split(), synonym, "--help").exit_code == 0
            assert synonym not in listed(invoke(name, "--help").stdout)


@pytest.mark.parametrize("line", ["user revoke ann", "group revoke team", "trash rm /", "delete /a"])
def test_unsafe_synonyms_do_not_exist(line):
    assert "No such command" in invoke(*line.split()).stderr


@pytest.mark.parametrize("name", LEAVES)
def test_options_with_the_same_meaning_have_both_spellings(name):
    found = options(LEAVES[name])
    assert found.get("--for") is found.get("--expires")
    if "--overwrite" in found or ("--force" in found and "verwrite" in found["--force"].help):
        assert found.get("--force") is found.get("--overwrite")


@pytest.mark.parametrize("name", LEAVES)
def test_quantities_share_their_syntax(name):
    for each in options(LEAVES[name]).values():
        if isinstance(each.type, Duration):
            assert each.type.convert("1m30s", each, None) == 90
        elif isinstance(each.type, Size):
            assert each.type.convert("1.5GiB", each, None) == 3 * 2**29
        else:
            assert not re.match(r"(AGE|DURATION|SECONDS|SIZE|TIME)\b", each.metavar or ""), each.name


def convert(line):
    *words, option, text = line.split()
    found = options(LEAVES[" ".join(words)])[option]
    return found.type.convert(text, found, None)


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("share --for 30", 30),
        ("share --for 1y", 365 * 86400),
        ("share --expires 10m", 600),
        ("key create --expires never", 0),
        ("cluster token --expires 2w", 14 * 86400),
        ("healthcheck --timeout 20", 20),
        ("redundancy status --wait 0", 0),
        ("find --min-size 500", 500),
        ("find --min-size 0.3k", 307),
        ("find --min-size 2Ki", 2048),
        ("policy set --quota 1.5Gi", 3 << 29),
        ("find --max-size 2GB", 2 * 10**9),
        ("policy set --keep 0", 0),
        ("policy set --keep 360s", 360),
        ("policy set --quota 10B", 10),
    ],
)
def test_quantities_keep_their_meaning(line, value, capsys):
    assert convert(line) == value
    assert not capsys.readouterr().err


@pytest.mark.parametrize("line", ["policy set --keep", "policy set --s3-after", "key create --expires"])
def test_the_manual_names_the_durations_that_need_a_unit(line):
    with pytest.raises(click.BadParameter, match="is not a duration"):
        convert(f"{line} 3000")
    manual = (Path(__file__).parents[2] / "docs/reference/cli.rst").read_text()
    assert f"``{line.split()[-1]}``" in manual.partition("A bare number is seconds")[2].partition("need a unit")[0]


@pytest.mark.parametrize(
    ("line", "spellings"),
    [
        ("policy set --keep 6m", ("180d", "360s")),
        ("policy set --s3-after 3m", ("90d", "180s")),
        ("policy set --quota 10", ("10MiB", "10B")),
        ("policy set --child-quota 500", ("500MiB", "500B")),
        ("policy set --shards-from 16", ("16MiB", "16B")),
        ("user add --quota 10", ("10MiB", "10B")),
        ("key create --expires 12m", ("360d", "720s")),
        ("find --older 6m", ("180d", "360s")),
    ],
)
def test_a_probable_mistake_is_refused_with_spellings_that_work(line, spellings):
    with pytest.raises(click.BadParameter) as raised:
        convert(line)
    for each in spellings:
        assert f" {each}" in raised.value.message
        convert(f"{line.rpartition(' ')[0]} {each}")


@pytest.mark.parametrize(
    "line",
    [
        "policy set --keep 30",
        "policy set --keep 500ms",
        "policy set --keep 6mo",
        "policy set --quota 8PiB",
        "key create --expires 0s",
        "redundancy status --wait +5",
        "redundancy status --wait 1_000",
        "find --newer 7",
        "find --newer 99999999y",
    ],
)
def test_unclear_quantities_are_refused(line):
    with pytest.raises(click.BadParameter):
        convert(line)


def test_a_bare_number_is_a_date_and_not_an_age():
    assert Time().convert("20260131", None, None) == Time().convert("2026-01-31", None, None)


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("doctor", 2),
        ("fsck", 2),
        ("fsck --serve-disk", 2),
        ("healthcheck", 1),
        ("where /a", 2),
        ("export out", 2),
        ("import . /", 2),
        ("restore .", 2),
        ("node safe-to-stop", 2),
    ],
)
def test_a_report_is_json_even_without_a_configuration(tmp_path, line, status):
    done = callfs(*line.split(), "--json", "-c", "missing.yaml", folder=tmp_path)
    report = json.loads(done.stdout)
    assert (done.returncode, report["exit_status"], report["ok"]) == (status, status, False)
    assert re.search("missing.yaml|--serve-disk", report["errors"][0]["message"])
