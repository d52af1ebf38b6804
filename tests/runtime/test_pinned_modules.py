"""Pinned modules, each case in a process of its own."""

import sys

import pytest

from tests.support.forking import run

PRELUDE = """
import os, py_compile, shutil, sys
from pathlib import Path
from callfs.runtime import pinned_modules
sys.dont_write_bytecode = True
source = Path("package/module.py")
source.parent.mkdir()
PINNED = "VALUE = 'pinned'"
source.write_text(PINNED)
sys.path.insert(0, os.getcwd())
"""
PIN = "pinned_modules.pin_packages(['package'])"
REPLACE = (
    "shutil.rmtree('package'); source.parent.mkdir(); source.write_text('VALUE = 0'); py_compile.compile(source)"
)
IMPORT = "from package.module import VALUE; print(VALUE)"


def execute(directory, *statements):
    return run([sys.executable, "-c", "\n".join((PRELUDE, *statements))], folder=directory)


def compiled(mode):
    return f"py_compile.compile(source, invalidation_mode=py_compile.PycInvalidationMode.{mode})"


BYTECODE = {
    "none": "",
    "timestamp": compiled("TIMESTAMP"),
    "checked hash": compiled("CHECKED_HASH"),
    "unchecked hash": compiled("UNCHECKED_HASH"),
    "stale": f"source.write_text(''); {compiled('TIMESTAMP')}; source.write_text(PINNED)",
}


@pytest.mark.parametrize("bytecode", BYTECODE)
def test_a_replaced_module_keeps_its_version(tmp_path, bytecode):
    done = execute(tmp_path, BYTECODE[bytecode], PIN, REPLACE, IMPORT)
    assert done.stdout == "pinned\n", done.stderr


def test_a_file_that_is_overwritten_in_place_is_refused(tmp_path):
    done = execute(tmp_path, PIN, "source.write_text('')", IMPORT)
    assert done.returncode == 1
    assert "overwritten while CallFS was running; restart the node" in done.stderr


def test_a_module_of_another_version_of_callfs_is_refused(tmp_path):
    done = execute(tmp_path, PIN, "import callfs; callfs.__file__ = str(source)", "import callfs.tap")
    assert "ImportError: cannot import callfs.tap: CallFS was upgraded" in done.stderr
