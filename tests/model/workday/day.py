"""Chooses the steps of one day, and checks the server after each."""

from tests.model.workday import (
    checks,
    members,
    programs,
    publishing,
    recovery,
    second_site,
    sessions,
    sharing,
    work,
)
from tests.model.workday.office import NotPossible

STEPS = {
    **work.STEPS,
    **programs.STEPS,
    **sessions.STEPS,
    **sharing.STEPS,
    **members.STEPS,
    **recovery.STEPS,
    **publishing.STEPS,
}
"""The steps, with their weights."""

MORNING = (work.make_directory, work.create, work.create)
LENGTH = 16


def run_day(office, extra_steps=()):
    """:param extra_steps: steps that the day must include, at random times."""
    office.open()
    office.published = publishing.Published()
    for user in office.users:
        office.cursors[user] = office.get(user, f"/v1/changes/home/{user}").json()["cursor"]
    for step in MORNING:
        take(office, step)
    second_site.start(office)
    # Each day does without some kinds of step, so that the others meet more often.
    steps = [step for step in STEPS if step is work.create or office.random.random() < 0.7]
    taken = 0
    due = dict(zip(office.random.sample(range(LENGTH), len(extra_steps)), extra_steps, strict=True))
    while taken < LENGTH:
        if taken in due:
            assert take(office, due.pop(taken))
        taken += take(office, *office.random.choices(steps, [STEPS[step] for step in steps]))
        if taken == LENGTH // 2:
            second_site.check(office)
    office.events.append("# the end of the day")
    second_site.check(office)
    second_site.end(office)
    checks.check_everything(office, office.users)


def take(office, step):
    """Take a step and check its result. Return whether it was possible."""
    oracle = office.oracle
    before = {entry: oracle.readers(entry) for entry in oracle.tree.values()}
    office.events.append(f"# {office.now()[11:26]} {step.__name__.replace('_', ' ')}")
    try:
        expected = before | (step(office) or {})
    except NotPossible:
        office.events.pop()
        return False
    checks.check_tree(office)
    checks.check_readers(office, {entry: readers for entry, readers in expected.items() if readers is not None})
    publishing.check_visitors(office, after_recovery=step in recovery.STEPS)
    oracle.learn_names()
    if files := [entry for entry in oracle.tree.values() if entry.content is not None]:
        checks.check_file(office, office.pick(files), office.pick(office.users))
    oracle.remember(office.now())
    return True
