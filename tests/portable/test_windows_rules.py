"""The rules of Windows for names, privacy and quoting."""

import ast
import re
from pathlib import Path, PureWindowsPath

import pytest
from hypothesis import given
from hypothesis import strategies as st

import callfs
from callfs.runtime.portable.windows_rules import (
    check_name,
    denies_reading,
    is_private,
    own_readers,
    private_acl,
    quote,
)

USER = "S-1-5-21-1-2-3-1001"
OWN = f"(A;;FA;;;{USER})(A;;FA;;;SY)"
UNSAFE = (
    *("", ".", "..", "C:x", "10:30.txt", "a::$DATA", "a\\b", "a/b", "a*", "a?", "<a>", "a|b", 'a"', "a\n"),
    *("dot.", "space ", "nul", "NUL.txt", "con .tar.gz", "Com1", "LPT9.log", "COM²", "conout$"),
)


@pytest.mark.parametrize("name", UNSAFE)
def test_an_unsafe_name_is_refused(name):
    with pytest.raises(OSError, match=r"Windows|empty"):
        check_name(name)


@pytest.mark.parametrize("name", [".profile", " a", "a.b", "null", "COM10", "a.nul", "~$a.docx", "日本語", "[1]"])
def test_an_ordinary_name_is_accepted(name):
    assert check_name(name) is None


@given(st.text("aC:.\\/ $", max_size=6))
def test_an_accepted_name_stays_in_its_directory(name):
    try:
        check_name(name)
    except OSError:
        return
    assert PureWindowsPath("D:/target", name).parts == ("D:\\", "target", name)


@pytest.mark.parametrize(
    "acl",
    [
        private_acl(USER, is_directory=False),
        private_acl(USER, is_directory=True),
        "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;OW)",  # os.mkdir(path, 0o700)
        f"D:P{OWN}(A;;FR;;;S-1-5-21-1-2-3-1107)",  # one more group, like mode 0640
        f"D:P{OWN}(A;;0x100020;;;WD)",  # everyone may only traverse it
        "D:P",
    ],
)
def test_private(acl):
    assert is_private(acl)


@pytest.mark.parametrize(
    "acl",
    [
        "",
        "D:NO_ACCESS_CONTROL",
        f"D:AI(A;ID;FA;;;SY)(A;ID;FA;;;BA)(A;ID;FA;;;{USER})",  # a file in a profile
        f"D:AI(D;;DT;;;WD)(A;OICIID;FA;;;{USER})",  # a profile's Documents
        f"D:P{OWN}(A;;FR;;;WD)",
        f"D:P{OWN}(A;;0x1200a9;;;BU)",
        f"D:P{OWN}(A;OICIIO;SDGXGWGR;;;AU)",
        f"D:P{OWN}(A;;CCSWWPLORC;;;S-1-5-21-1-2-3-513)",
    ],
)
def test_not_private(acl):
    assert not is_private(acl)


@pytest.mark.parametrize(
    ("rule", "is_admitted"),
    [
        ("A;OICI;0x1200a9", True),
        ("A;OICIIO;GR", True),
        ("A;ID;FR", False),
        ("A;;0x100020", False),
        ("D;;FR", False),
    ],
)
def test_own_readers(rule, is_admitted):
    staff = "S-1-5-21-1-2-3-1107"
    acl = f"D:P{OWN}(A;;FA;;;BA)(A;OICIIO;GA;;;CO)({rule};;;{staff})"
    assert own_readers(acl, [USER]) == [staff] * is_admitted


@pytest.mark.parametrize(
    ("rule", "is_denied"),
    [("D;;FR", True), ("D;;0x1", True), ("D;ID;FR", False), ("D;;SD", False), ("A;;FR", False)],
)
def test_a_denial_does_not_make_an_entry_private(rule, is_denied):
    acl = f"D:AI({rule};;;S-1-5-21-1-2-3-1002)(A;ID;FA;;;WD)"
    assert (denies_reading(acl), is_private(acl)) == (is_denied, False)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("work:/docs/a-1.txt", "work:/docs/a-1.txt"),
        ("/it's a & b", '"/it\'s a & b"'),
        ("-a", '"-a"'),
        ("/$(x)", '"/$([char]0x0024)(x)"'),
        ('/"\u201d\x1b', '"/$([char]0x0022)$([char]0x201d)$([char]0x001b)"'),
    ],
)
def test_quoting(text, word):
    assert quote(text) == word


def test_windows_has_every_name_that_is_taken_from_local_os():
    package = Path(callfs.__file__).parent
    used = {name for path in package.rglob("*.py") for name in re.findall(r"\blocal_os\.(\w+)", path.read_text())}
    body = ast.parse((package / "runtime/portable/windows_os.py").read_text()).body
    targets = [target for node in body if isinstance(node, ast.Assign) for target in node.targets]
    defined = {node.name for node in body if isinstance(node, ast.FunctionDef)}
    defined |= {node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)}
    assert "open" in used
    assert used <= defined
