"""What ``callfs server`` does before a node starts."""

import sys
from pathlib import Path

from tests.support.daemon import Daemon
from tests.support.forking import run

PROGRAM = """
import atexit, gc, sys
from callfs.cli import main
atexit.register(lambda: print("callfs.daemon.node" in sys.modules, gc.isenabled(), gc.get_freeze_count() > 50_000))
main(["server", "-c", sys.argv[1]])
"""


def test_modules_are_no_garbage(tmp_path: Path) -> None:
    """Garbage is collected, and what modules are made of isn't looked at for it."""
    daemon = Daemon(tmp_path, secure=True)
    daemon.cert_path.write_text("no certificate")
    done = run([sys.executable, "-c", PROGRAM, str(daemon.config_path)], fresh=True)
    assert done.returncode == 1, done.stderr
    assert done.stdout == "True True True\n"
