"""The step that replays a real program. See :mod:`tests.model.workday.work` for what a step returns."""

from tests.model.workday import checks, publishing, recovery
from tests.model.workday.office import ESTABLISHED_SECONDS, NotPossible
from tests.model.workday.oracle import Content, Entry
from tests.model.workday.player import SCRATCH
from tests.model.workday.replay import Replay, is_closed, sets_mode
from tests.programs.catalog import DOCUMENT, Effect, effect_of
from tests.programs.trace import distinct_traces

TRACES = distinct_traces()

_SPARE_SECONDS = 25
"""The delay that can be added to any trace, such that it still refills the document's name within a minute."""


class _Disturbances:
    """
    The things that happen between a program's requests.

    :ivar has_slept: whether the document's name was vacant for so long that only its privacy passes.
    """

    def __init__(self, replay, colleague_can_write):
        self._replay, self._office = replay, replay.office
        self._colleague_can_write = colleague_can_write
        self._spare_seconds = _SPARE_SECONDS
        self.has_slept = False

    def __call__(self, request):
        replay, random = self._replay, self._office.random
        if random.random() < 0.15:
            seconds = random.randint(0, self._spare_seconds)
            self._spare_seconds -= seconds
            self._office.skip(seconds)
        if replay.is_vacant and request.verb == "wait" and not replay.leftovers and random.random() < 0.3:
            self._office.skip(random.choice([90, 3600]))
            self.has_slept = True
        if replay.is_vacant and self._colleague_can_write and random.random() < 0.2:
            self._use_the_vacant_name()

    def _use_the_vacant_name(self):
        """Let the colleague create and delete a file at the document's name. It must inherit nothing."""
        office, colleague, path = self._office, self._replay.colleague, self._replay.path
        office.dav(colleague, "PUT", path, SCRATCH["other"])
        answer = office.clients[colleague].head(path)
        assert answer["x-callfs-owner"] == colleague, "sentence 1: a colleague's new file has another owner"
        assert not is_closed(answer["x-callfs-mode"]), "sentence 1: a colleague's new file is private"
        assert self._replay.linked_content() != SCRATCH["other"], "sentence 3: the link serves a colleague's file"
        office.dav(colleague, "DELETE", path)


def _choose_names(office, requests, effect):
    """Return new names for a trace's other files. A backup that stays keeps its name, which marks it as one."""
    if effect is Effect.ROTATE:
        return {f"{DOCUMENT}.1": office.new_name(".txt")}
    if office.random.random() < 0.5:
        return {}
    temporary = {each.paths[0] for each in requests if each.paths} - {".", DOCUMENT}
    return {name: f"{office.random.getrandbits(40):x}" for name in sorted(temporary)}


def closes_a_new_document(program, requests):
    """Return whether a program deletes the document and uploads a closed file, which counts as a new one."""
    modes = [each.options["mode"] for each in requests if sets_mode(each) and each.paths == (DOCUMENT,)]
    return effect_of(program) is Effect.RECREATE and any(map(is_closed, modes))


def run_a_program(office):
    oracle = office.oracle
    file, user = office.pick_file()
    program, transport = office.pick(TRACES)
    requests, effect = TRACES[program, transport][file.is_private], effect_of(program)
    directory = file.parent
    follows_modes = publishing.follows_local_modes(office, directory)
    if follows_modes and closes_a_new_document(program, requests):
        raise NotPossible  # it is meant to change the readers
    office.events.append(f"# {program} on {transport}")
    office.skip(office.pick([0, ESTABLISHED_SECONDS]))
    colleague = office.pick(oracle.writers(directory) - {user} or set(office.users) - {user})
    contents = {"old": file.content.data, "new": oracle.next_content().data}
    replay = Replay(office, file.path, user, colleague, contents, oracle.keeps[file.area], follows_modes)
    disturbances = _Disturbances(replay, colleague in oracle.writers(directory))
    replay.play(requests, _choose_names(office, requests, effect), disturbances)
    if disturbances.has_slept:
        effect = None
        oracle.note("obstacle")  # the old file may have been renamed, and another file now has its name
    replay.check_result(effect)
    if any(request.options.get("data") == "old" for request in requests):
        _note_deleted_copy(oracle, file, user)
    _note_result(office, replay, file, effect)
    checks.check_tree(office)
    oracle.learn_names()
    checks.check_history(office, [user, colleague])
    expected = {entry: oracle.readers(entry) for entry in oracle.below(directory)}
    if oracle.is_tracked(directory) and office.random.random() < 0.4:
        publishing.check_visitors(office, after_recovery=False)
        expected |= recovery.roll_back_to(office, user, directory, oracle.moments[-1], effect is Effect.ROTATE)
    return expected


def _note_deleted_copy(oracle, file, user):
    """Tell the oracle about a backup that the program has written itself."""
    copy = Entry(file.parent, f"{file.name}~", owner=user, is_private=file.is_private, is_deleted=True)
    copy.content = Content(file.content.size, copy, {user}, seen_by={user})
    file.content.copies.append(copy.content)
    oracle.retire(copy, is_kept=True)


def _note_result(office, replay, file, effect):
    """Delete a backup that the program has left, and tell the oracle."""
    oracle, name, saved = office.oracle, file.name, file
    has_trash = "deleted" in oracle.keeps[file.area]
    if effect is Effect.ROTATE:
        (rotated,) = replay.leftovers
        oracle.move(file, file.parent, rotated.rpartition("/")[2])
        oracle.note("obstacle")
        office.skip(ESTABLISHED_SECONDS)  # deleting the rotated file any sooner would complete a save
    else:
        for path in replay.leftovers:
            office.dav(replay.user, "DELETE", path)
        if replay.linked_content() is None:
            office.links = [link for link in office.links if link[0] is not file]
            office.unlinked.add(file)
        if not replay.keeps_versions(effect):
            oracle.delete(file)
        # Depending on the trace, the old file is left under a temporary name, or its history ends with it.
        file.is_tracked &= has_trash and effect is not None
    if not replay.keeps_versions(effect):
        saved = oracle.add(file.parent, name)
        saved.is_private = file.is_private
    oracle.write(saved, replay.user)


STEPS = {run_a_program: 7}
