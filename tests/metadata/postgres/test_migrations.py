"""Which migrations there are stands in the code, not in the folder."""

import shutil
import subprocess
import sys
from pathlib import Path

import callfs
from callfs.formats import FORMAT
from callfs.migrations.postgres.upgrade import SCRIPTS

PACKAGE = Path(callfs.__file__).parent


def test_every_script_is_listed() -> None:
    """Each script in the folder is a migration, and they count up from 1."""
    folder = PACKAGE / "migrations" / "postgres" / "schema"
    assert list(SCRIPTS) == sorted(path.name for path in folder.glob("*.sql"))
    assert [int(name.partition("_")[0]) for name in SCRIPTS] == list(range(1, FORMAT + 1))


def test_a_stray_script_is_no_migration(tmp_path: Path) -> None:
    """An installation with a file of another version left in it has the same schema as a clean one."""
    shutil.copytree(PACKAGE, tmp_path / "callfs", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "callfs" / "migrations" / "postgres" / "schema" / "0099_stray.sql").write_text("SELECT 1;")
    program = (
        "import sys; sys.path.insert(0, sys.argv[1])\n"
        "from callfs.migrations.postgres.upgrade import SCRIPTS; print(len(SCRIPTS))"
    )
    command = [sys.executable, "-c", program, str(tmp_path)]
    found = subprocess.run(command, capture_output=True, check=True, text=True)
    assert int(found.stdout) == FORMAT
