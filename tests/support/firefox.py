"""
Drives Debian's Firefox with Marionette.

Playwright's own protocol needs a patched Firefox. With WebDriver BiDi, it cannot open a window, because Firefox ESR
lacks the command ``emulation.setMediaFeaturesOverride``.
"""

import json
import shutil
import subprocess
from contextlib import contextmanager

from tests.support.ports import free_port
from tests.support.waiting import eventually

WAIT_SECONDS = 40
_FIND = """
const [selector, text] = arguments;
return [...document.querySelectorAll(selector)].findLast((each) => each.textContent.includes(text)) ?? null;
"""


class Firefox:
    """
    A window. An element is given by a CSS selector and a part of its text, and each method waits until it exists.

    :ivar driver: the Marionette session.
    """

    def __init__(self, driver):
        self.driver = driver

    def run(self, script, *arguments):
        """Run the body of a function in the page, and return its result."""
        return self.driver.execute_script(script, arguments, sandbox=None)

    def wait(self, script, *arguments):
        """Return the first true result of :meth:`run`."""
        return eventually(
            lambda: self.run(script, *arguments), within_seconds=WAIT_SECONDS, what=str(arguments or script)
        )

    def find(self, selector, text=""):
        return self.wait(_FIND, selector, text)

    def click(self, selector, text=""):
        self.find(selector, text).click()

    def type(self, selector, text):
        self.find(selector).send_keys(text)

    def choose(self, selector, paths):
        """Choose files in an input."""
        self.type(selector, "\n".join(map(str, paths)))


@contextmanager
def firefox(profile):
    """Start a headless Firefox with a new profile in a directory. It accepts self-signed certificates."""
    from marionette_driver.marionette import Marionette

    program, port = shutil.which("firefox-esr"), free_port()
    assert program, "firefox-esr is missing: install it with 'apt-get install firefox-esr'"
    preferences = {
        "marionette.port": port,
        "network.proxy.type": 0,
        # Firefox's own services must not reach the internet.
        "network.dns.disabled": True,
        "network.trr.mode": 5,
    }
    profile.mkdir()
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in preferences.items())
    (profile / "user.js").write_text("".join(lines))
    command = [program, "--headless", "--marionette", "--no-remote", "--profile", profile]
    with subprocess.Popen(command, env={"HOME": str(profile), "PATH": "/usr/bin:/bin"}) as process:
        try:
            driver = Marionette("127.0.0.1", port=port)
            driver.raise_for_port(timeout=120)
            driver.start_session({"acceptInsecureCerts": True})
            try:
                yield Firefox(driver)
            finally:
                driver.delete_session()
        finally:
            process.terminate()
