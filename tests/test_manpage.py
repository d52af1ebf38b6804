"""The manual page of the Debian package."""

import os
import subprocess
import sys

import pytest

from callfs.cli import main
from tests.support.manual import ROOT
from tests.support.published_names import commands

HIDDEN = {"--sharing"}
"""The options that only ask for what always holds."""


@pytest.mark.tools
def test_every_command_and_option_is_rendered():
    page = subprocess.check_output([sys.executable, ROOT / "docs/manpage.py"], text=True)
    environment = {**os.environ, "LC_ALL": "C.UTF-8", "MANWIDTH": "80"}
    done = subprocess.run(
        ["man", "--warnings", "-l", "-"], input=page, env=environment, capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, "")
    for name, command in commands(main).items():
        section = done.stdout.split(f"\n   {name}\n")[name != "callfs"].split("\n   callfs ")[0]
        assert not [option for option in command["options"] if option not in section and option not in HIDDEN], name
