"""Biome lints all scripts, and TypeScript checks the types in the web UI. ``unchecked.txt`` has exceptions."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.forking import REPOSITORY
from tests.support.npm import package_file

pytestmark = pytest.mark.tools

UNCHECKED = {
    line for line in Path(__file__).with_name("unchecked.txt").read_text().splitlines() if not line.startswith("#")
}
TYPE_OPTIONS = "--allowJs --checkJs --strict --noEmit --pretty false --target es2023 --module preserve"


def scripts(root):
    found = (path for top in ("callfs", "tests", "benchmarks", "docs", "etc") for path in (root / top).rglob("*js"))
    names = (path.relative_to(root) for path in found if path.suffix in (".js", ".cjs", ".mjs"))
    return {str(name) for name in names if {"vendor", "_build", "build", "node_modules"}.isdisjoint(name.parts)}


def run(root, *command):
    return subprocess.run(command, cwd=root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def lint_errors(root, names):
    biome = package_file("@biomejs/biome", "2.6.13", "bin/biome")
    done = run(root, "node", biome, "lint", "--error-on-warnings", "--colors=off", *names)
    return [done.stdout] if done.returncode else []


def type_errors(root, names):
    done = run(root, package_file("typescript", "7.1.2", "bin/tsc"), *TYPE_OPTIONS.split(), *names)
    errors = [line for line in done.stdout.splitlines() if "error TS" in line]
    assert errors or done.returncode == 0, done.stdout
    # TypeScript also reports the errors in the files that these import.
    files = {line: line.partition("(")[0] for line in errors}
    return [line for line, file in files.items() if file not in UNCHECKED and "/vendor/" not in file]


def problems(root):
    found = []
    if names := sorted(scripts(root) - UNCHECKED):
        found += lint_errors(root, names)
    if sources := [name for name in names if name.startswith("callfs/")]:
        found += type_errors(root, sources)
    return "\n".join(found)


def test_the_scripts_pass():
    found = problems(REPOSITORY)
    assert not found, found


def test_every_exception_exists():
    assert scripts(REPOSITORY) >= UNCHECKED


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("return html`<p>${sentence(text)} ${useState(0)[0]}</p>`;", None),
        ("debugger;", "noDebugger"),
        ("return text.toFixed(2);", "'toFixed' does not exist on type 'string'"),
    ],
)
def test_a_new_script_is_checked(tmp_path, statement, expected):
    static = shutil.copytree(REPOSITORY / "callfs/web/ui/static", tmp_path / "callfs/web/ui/static")
    (static / "sample.js").write_text(
        'import { sentence } from "./common/format.js";\n'
        'import { html, useState } from "./common/preact.js";\n'
        f"/** @param {{string}} text */\nexport function sample(text) {{ {statement} }}\n"
    )
    found = problems(tmp_path)
    assert expected in found if expected else not found, found
