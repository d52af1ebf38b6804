"""
A seeded model of the upload queue. Its promise: the panel's last word equals the server's tree.

A user uploads a folder while things go wrong, and does what the panel asks. Whenever the panel says that the
uploads are finished, the server must have exactly the files of the last choice, and nothing else.
"""

import os
import random

import pytest

from tests.browser.test_upload_batches import choose_again, panel, tree
from tests.browser.test_uploads import contents, open_empty
from tests.support import upload_faults
from tests.support.browser import button, dialog, wait_for

_STEPS = 10
_MAX_ANSWERS = 8
_IDLE = ("finished", "failed", "Unfinished", "not uploaded")
_STATE = """() => {
  const text = document.querySelector("#uploads strong")?.textContent ?? "";
  return [text, gate.active === 0 && gate.allowed === 0 && gate.held.length > 0];
}"""


class Session:
    """A user with a card, one or two tabs, and a destination that can be renamed."""

    def __init__(self, page, admin, home, card, rng):
        self.page, self.admin, self.home, self.card, self.rng = page, admin, home, card, rng
        self.destination = "inbox"
        self.chosen = contents(card)
        self.edits = 0

    def state(self):
        """Wait until the queue is idle or held back. Check the promise, and return the panel's title if idle."""

        def settled():
            text, is_held = self.page.evaluate(_STATE)
            return text if any(word in text for word in _IDLE) else is_held and "held"

        text = wait_for(self.page, settled)
        if text == "Uploads finished":
            expected = {f"{self.destination}/card/{name}": content for name, content in self.chosen.items()}
            assert tree(self.admin, self.home) == expected
        return text

    def answer(self):
        """Do what the panel asks, and wait until it has reacted."""
        before = panel(self.page).locator("ul").element_handle()
        for label in ("Continue there", "Replace", "Retry", "Resume"):
            if button(panel(self.page), label).count():
                button(panel(self.page), label).click()
                break
        else:
            self.chosen = contents(self.card)
            choose_again(self.page, self.card)
        wait_for(self.page, lambda: before.evaluate("(element) => !element.isConnected"))
        # The panel is busy while it asks about edited files.
        question = dialog(self.page).get_by_role("button", name="Upload the changed file")
        busy = "Reading", "Waiting for your answer"
        wait_for(self.page, lambda: question.count() or not self.page.evaluate(_STATE)[0].startswith(busy))
        if question.count():
            question.click()

    def send(self):
        upload_faults.allow(self.page, self.rng.randint(1, 4))

    def lose_responses(self):
        count = self.rng.randint(1, 3)
        upload_faults.allow(self.page, count, lose=count)

    def reload(self):
        self.page.reload()

    def switch_tabs(self):
        first, self.page = self.page, self.page.context.new_page()
        self.page.goto(first.url)
        self.page.wait_for_selector("#menu")
        first.close()

    def edit_a_source(self):
        self.edits += 1
        path = self.card / self.rng.choice(sorted(self.chosen))
        path.write_bytes(self.rng.randbytes(path.stat().st_size or 1))
        os.utime(path, (0, 1_000_000_000 + 10 * self.edits))

    def rename_the_destination(self):
        self.admin.move(f"{self.home}/{self.destination}", f"{self.home}/{self.destination}+")
        self.destination += "+"


@pytest.mark.parametrize("seed", range(3))
def test_the_last_word_equals_the_tree(blank, daemon, alice, admin, home, tmp_path, seed):
    rng, card = random.Random(seed), tmp_path / "card"
    for number in range(24):
        path = card / rng.choice(["", "a", "a/ä b", "c"]) / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(rng.choice([0, 1, 1000])))
    upload_faults.install(blank, is_plain_http=seed % 3 == 2)
    alice.made(f"{home}/inbox")
    open_empty(blank, daemon.origin, daemon, f"{home}/inbox")
    blank.set_input_files("#pick-folder", card)
    session = Session(blank, admin, home, card, rng)
    faults = [Session.lose_responses, Session.reload, Session.switch_tabs, Session.edit_a_source]
    steps = [*faults, Session.rename_the_destination, Session.send]
    steps += rng.choices([*faults, Session.send], k=_STEPS - len(steps))
    rng.shuffle(steps)
    for step in steps:
        if session.state() not in ("held", "Uploads finished"):
            session.answer()
        if session.state() == "Uploads finished":
            return
        step(session)
    for _ in range(_MAX_ANSWERS):
        upload_faults.allow(session.page)
        if session.state() == "Uploads finished":
            return
        session.answer()
    pytest.fail(f"following the panel does not finish the upload: {panel(session.page).inner_text()}")
