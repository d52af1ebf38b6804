"""Every trace of a real program, replayed as recorded. The workday model replays them with variations."""

from contextlib import closing
from random import Random

import pytest

from tests.model.workday.office import ADMIN, ESTABLISHED_SECONDS, Office
from tests.model.workday.programs import TRACES, closes_a_new_document
from tests.model.workday.replay import Replay, is_closed, sets_mode
from tests.programs.catalog import DOCUMENT, PAIRS, Effect, effect_of
from tests.programs.trace import load_traces

FIRST, OLD, NEW = (bytes(size) for size in (100, 101, 102))


def _cases():
    for (program, transport), by_privacy in TRACES.items():
        situations = ["private", "shared", "colleague"]
        if any(sets_mode(request) and request.paths == (".",) for request in by_privacy[True]):
            situations.append("private_directory")
        if not closes_a_new_document(program, by_privacy[False]):
            situations += ["published", "published_colleague"]
        yield from ((program, transport, situation) for situation in situations)


@pytest.fixture(scope="module")
def team(daemons, tmp_path_factory):
    folder = tmp_path_factory.mktemp("traces")
    with closing(Office(daemons(True), "traces", Random(0), folder, True)) as office:
        office.open()
        yield office


@pytest.fixture
def office(team):
    team.events.clear()
    yield team
    print(*team.events, sep="\n")


def test_every_program_has_a_trace():
    assert set(PAIRS) <= load_traces().keys(), "record the missing traces with: make traces"


def _create_document(office, situation):
    """Create an established document with one version in a new directory, and return its path."""
    owner, directory = office.users[0], f"{office.share.path}/{office.new_name()}"
    path = f"{directory}/{DOCUMENT}"
    office.dav(owner, "MKCOL", directory)
    for content in (FIRST, OLD):
        office.dav(owner, "PUT", path, content)
    if situation.startswith("private"):
        office.http(owner, "PATCH", f"/v1/files{path}", {"mode": "0600"})
    if situation == "private_directory":
        office.http(owner, "PATCH", f"/v1/files{directory}", {"mode": "0700"})
    if situation.startswith("published"):
        office.cli(ADMIN, "grant", directory, "anyone", "read")
    office.skip(ESTABLISHED_SECONDS)
    return path


@pytest.mark.parametrize(("program", "transport", "situation"), list(_cases()))
def test_a_trace(office, program, transport, situation):
    owner, other = office.users[:2]
    user, colleague = (other, owner) if situation.endswith("colleague") else (owner, other)
    path, effect = _create_document(office, situation), effect_of(program)
    before = office.now()

    replay = Replay(
        office, path, user, colleague, {"old": OLD, "new": NEW}, follows_modes=situation.startswith("published")
    )
    replay.play(TRACES[program, transport][situation.startswith("private")], {})
    replay.check_result(effect)
    if effect is Effect.ROTATE:
        office.cli(user, "rollback", replay.directory, "--to", before, "--renames")
        assert office.clients[user].content(path) == replay.linked_content() == OLD
    else:
        _check_rollback(replay, before)
    if replay.keeps_versions(effect):
        _check_versions(replay)


@pytest.mark.full
@pytest.mark.parametrize("situation", ["private", "shared"])
@pytest.mark.parametrize(("program", "transport"), [key for key in TRACES if effect_of(key[0]) is Effect.SAVE])
def test_saves_in_quick_succession(office, program, transport, situation):
    """Each save meets the temporary names, vacancies and backups of the one before."""
    owner, other = office.users[:2]
    path, before = _create_document(office, situation), office.now()
    savers = [owner] * 3 if situation == "private" else [other, owner, other, other]
    replays = []
    for size, user in enumerate(savers, len(OLD)):
        if replays and (program, transport) == ("emacs", "rclone"):
            office.dav(user, "DELETE", f"{path}~")  # rclone deletes the destination of a move first
        contents = {"old": bytes(size), "new": bytes(size + 1)}
        replays.append(Replay(office, path, user, other if user == owner else owner, contents))
        replays[-1].play(TRACES[program, transport][situation == "private"], {})
        replays[-1].check_result(Effect.SAVE)
    assert replays[0].linked_content() == contents["new"]
    _check_rollback(replays[0], before)
    _check_versions(replays[0])


def _check_rollback(replay, time):
    office = replay.office
    for backup in replay.leftovers:
        office.dav(replay.user, "DELETE", backup)
    linked = replay.linked_content()
    result = office.cli(replay.user, "rollback", replay.directory, "--to", time, check=False)
    assert result.exit_code == 0 or linked is None, "rule 4: the rollback fails, although nothing was lost"
    answer = office.get(replay.user, f"/v1/files{replay.path}")
    assert answer.body == OLD, "rule 4: the rollback does not bring back the old content"
    assert office.clients[ADMIN].names(replay.directory) == [DOCUMENT], "rule 5: the rollback adds other files"
    assert is_closed(answer["x-callfs-mode"]) == replay.is_private[replay.path], "sentence 3: after the rollback"
    if linked is not None:
        assert replay.linked_content() == OLD, "rule 5: the rollback has ended the link"


def _check_versions(replay):
    """Check that the versions belong to the document: they follow its name, and become private with it."""
    office, path = replay.office, f"{replay.directory}/renamed.txt"
    owner = office.clients[ADMIN].head(replay.path)["x-callfs-owner"]
    office.http(ADMIN, "PATCH", f"/v1/files{replay.path}", {"destination": path, "mode": "0600"})
    sizes = {item["size"] for item in office.items(ADMIN, f"/v1/history{path}?limit=100")}
    assert sizes >= {len(FIRST), len(NEW)}, "sentence 4: the document has lost versions"
    (outsider,) = {replay.user, replay.colleague} - {owner}
    for item in office.items(ADMIN, f"/v1/history{replay.directory}?recursive=true"):
        if item["size"] >= len(FIRST):
            answer = office.get(outsider, f"/v1/history{item['path']}?version={item['version']}")
            assert answer.status != 200, f"sentence 2: {outsider} reads a draft at {item['path']}"
