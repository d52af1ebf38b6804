"""The syntax of patterns, and the commands that take them."""

import json
import re

import pytest

from callfs.cli.files import excludes
from callfs.cli.files.excludes import ExcludeOptions, Excludes, check_below_roots, given_patterns
from callfs.cli.files.failures import UsageFailure
from callfs.metadata.name_patterns import NamePattern
from callfs.patterns import InvalidPattern, compile_pattern
from tests.cli.files.conftest import create
from tests.cli.files.test_commands import contents


@pytest.mark.parametrize(
    ("pattern", "excluded", "included"),
    [
        (r"Trip \[2024\]", ["Trip [2024]"], ["Trip 2"]),
        ("IMG_[[:digit:]]*", ["d/IMG_1.jpg"], ["IMG_a.jpg"]),
        ("[![:upper:]_]", ["a"], ["A", "_"]),
        ("[]a]", ["]", "a"], ["b"]),
        ("*.{raw,cr{2,3}}", ["a.raw", "d/a.cr3"], ["a.cr", "a.raw.jpg"]),
        ("{/top,cache/}", ["top", "d/cache/"], ["d/top", "cache"]),
        ("a{,.bak}", ["a", "a.bak"], ["a."]),
        ("{1234-ABCD}", ["{1234-ABCD}"], ["1234-ABCD"]),
        (r"\{Root\}", ["{Root}"], ["Root"]),
        ("[{]Root[}]", ["{Root}"], ["Root"]),
        ("Trip [2024]", ["Trip [2024]", "Trip 2"], ["Trip 2024"]),
        ("$RECYCLE.BIN", ["$RECYCLE.BIN/"], ["RECYCLE.BIN/"]),
        (r"\$RECYCLE.BIN", ["$RECYCLE.BIN/"], ["RECYCLE.BIN/"]),
        ("/a**z", ["az", "a/b/z"], ["b/az"]),
        ("/*a**/b", ["aab", "ca/d/b"], ["c/ab"]),
        ("* (1).jpg", ["a (1).jpg"], ["a.jpg"]),
        ("Copy of *.jpg", ["Copy of a.jpg"], ["a.jpg"]),
        ("Copy of *", ["Copy of a"], ["a"]),
        ("Smith, J*", ["Smith, Jo"], ["Smith, Al"]),
        (r"Smith\, J*", ["Smith, Jo"], ["Smith", "Jo"]),
        ("* conflicted copy *", ["a conflicted copy 1"], ["a"]),
        ("*.txt (*)", ["a.txt (1)"], ["a.txt"]),
        ("v1.2 *.pdf", ["v1.2 a.pdf"], ["a.pdf"]),
        ("{*.raw,*.cr2}", ["a.raw", "a.cr2"], ["a.jpg"]),
        (r"*.raw\,*.cr2", ["a.raw,b.cr2"], ["a.raw"]),
        ("cache[*]", ["cache*"], ["cache/"]),
        (r"d/\*", ["d/*"], ["d/a"]),
        ("*(1).jpg", ["a (1).jpg"], ["1.jpg"]),
        (r"\!old\ ", ["!old "], ["!old"]),
        ("Icon[\r]", ["Icon\r"], ["Icon", "Icons"]),
    ],
)
def test_supported_forms(pattern, excluded, included):
    rules = Excludes(given_patterns([pattern], []))
    assert [path for path in excluded + included if rules.matches(path.rstrip("/"), path.endswith("/"))] == excluded


REFUSED = {
    "*.raw\r": "carriage return",
    "*.raw ": "space",
    "*.{raw, cr2}": "space",
    "*.{raw,cr2": "not closed",
    "IMG_[0-9": "not closed",
    "[a/b]": "not closed",
    "[:digit:]*": "two pairs",
    "[[:number:]]": "not a class",
    "[[:digit]]": "not supported",
    "[[=e=]]": "not supported",
    "[z-a]": "reversed",
    "IMG_{1..9}": "sequences",
    "*.{{jpe?g}}": "regular expressions",
    "*.@(raw|cr2)": "extended globs",
    "!(keep)": "extended globs",
    r"photos\raw": "separate names with /",
    r".*\.raw$": "backslash",
    "raw\\": "backslash",
    r"cache\*": "'cache/', or write [*]",
    r"cache\*.*": "'cache/', or write [*]",
    r"cache\*.tmp": "'cache/*.tmp'",
    "*.raw,*.cr2": "'{*.raw,*.cr2}'",
    "*.raw *.cr2": "'{*.raw,*.cr2}'",
    "*.raw, *.cr2;*.dng": "'{*.raw,*.cr2,*.dng}'",
    "*.(raw|cr2)": "'*.{raw,cr2}'",
    "!keep": "include",
    "- *.raw": "include",
    "'*.raw'": "quotes",
    "../raw": "below SOURCE",
    "C:/Program Files/Git/raw": "below SOURCE",  # Git Bash makes this of /raw
    "~/raw": "below SOURCE",
    "/": "matches nothing",
    "{a,}": "matches nothing",
    "{a,b}" * 7: "more than 100",
}


@pytest.mark.parametrize("pattern", REFUSED)
def test_refused_forms(pattern):
    with pytest.raises(UsageFailure, match=re.escape(REFUSED[pattern])):
        given_patterns([pattern], [])


@pytest.mark.parametrize("name", ["a.raw,b.cr2", "a.(raw|cr2)", "cache*"])
def test_a_search_takes_the_forms_that_only_exclusions_refuse(name):
    assert NamePattern(name.replace("*", r"\*").replace("a.", "*.").replace("b.", "*.")).matches(name)


@pytest.mark.parametrize("root", ["dst", "./dst/"])
@pytest.mark.parametrize("start", ["dst", "./dst", "{}/dst"])
@pytest.mark.parametrize("rest", ["/cache", "/cache/", "/cache/*.raw"])
def test_a_pattern_that_starts_with_the_local_path(tmp_path, monkeypatch, root, start, rest):
    monkeypatch.chdir(tmp_path)
    start = start.format(tmp_path.as_posix())
    with pytest.raises(UsageFailure, match=re.escape(f"write '{rest}'")):
        check_below_roots([start + rest], [root])
    check_below_roots([rest, "dst", "dst/", "/dst/cache", "dst2/cache"], [root])
    (tmp_path / "dst" / start.lstrip("/") / "cache").mkdir(parents=True)
    check_below_roots([start + rest], [root])


def test_commands_refuse_their_local_path(run, files, folder, home):
    files.write(f"{home}/d/plain", b"plain")
    create(folder / "t", "cache/only")
    before = contents(folder / "t")
    for pattern, *command in (
        ("t/cache", "sync", "--delete", f":{home}/d", "t"),
        (f"{folder.as_posix()}/t/cache", "sync", "--two-way", "t", f":{home}/new"),
        ("t/cache", "put", "t", f":{home}/new"),
        ("t/d/cache", "get", f":{home}/d", "t"),
    ):
        assert "write '/cache'" in run(*command, "--exclude", pattern, status=2).stderr
    assert (contents(folder / "t"), files.exists(f"{home}/new")) == (before, False)


def test_a_windows_separator_is_no_escape(monkeypatch):
    monkeypatch.setattr(excludes, "WINDOWS", True)
    with pytest.raises(UsageFailure, match="separate names with /"):
        given_patterns([r"raw\*"], [])


@pytest.mark.parametrize(
    ("pattern", "name", "is_noted"),
    [
        ("{a,b}", "{a,b}", False),
        ("[[:digit:]]", "d]", False),
        (r"\[ab]", "\\a", False),
        ("[!]", "!", True),
        (r"a\b*", r"a\bc", True),
        ("Icon\r", "Icon\r", True),
        ("*[", "a[", True),
        (r"cache\*", "cache*", True),
        ("*.raw,*.cr2", "a.raw,b.cr2", True),
        ("*.(raw|cr2)", "a.(raw|cr2)", True),
        ("!old ", "!old ", True),
    ],
)
def test_a_saved_pattern_still_excludes_its_literal_matches(pattern, name, is_noted):
    notes = []
    assert Excludes(ExcludeOptions().applied_to([pattern], notes.append)).matches(name, False)
    assert ["--drop-exclude" in note for note in notes] == [True] * is_noted


@pytest.mark.parametrize(
    ("braces", "rest", "problem"),
    [
        (2, "[a-\uffff]" * 42, "8192 characters"),
        (2, "*a" * 100, "8192 characters"),
        (1, "[a-\uffff]" * 42, "64 sets"),
        (1, "[" + "a-\uffff" * 70 + "]", "64 sets"),
    ],
    ids=["both", "length", "sets", "ranges"],
)
def test_a_large_expansion_is_refused_before_it_is_compiled(braces, rest, problem):
    with pytest.raises(InvalidPattern, match=problem):
        NamePattern("{0,1,2,3,4,5,6,7,8,9}" * braces + rest)


def test_ordinary_sets_fit_into_an_expansion():
    extensions = ",".join(f"r{number}" for number in range(30))
    assert NamePattern(f"[äö]{'[0-9]' * 8}.{{{extensions}}}").matches("ä20240101.r29")


def test_many_stars_take_no_exponential_time():
    assert not compile_pattern("*a" * 100 + "*b").match("a" * 255)
    assert not Excludes(["*a" * 100 + "*b"]).matches("a" * 255, False)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_files_as_editors_save_them(tmp_path, encoding, newline):
    lines = ["*.raw \t", "", "# photos", "#-----", "  Köln/\u00a0", r"\#recycle", "Track #1", "a\\ "]
    (tmp_path / "list").write_text("\n".join(lines), encoding, newline=newline)
    expected = ("x", "*.raw", "Köln/", r"\#recycle", "Track #1", "a\\ ")
    assert given_patterns(["x"], [str(tmp_path / "list")]) == expected


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("*.raw".encode("utf-16"), "save it as UTF-8"),
        ("*.raw".encode("utf-16-le"), "line 1: .* control character"),
        ("Köln".encode("cp1252"), "save it as UTF-8"),
        (b"", "is empty"),
        (b"a\n#recycle", "line 2: .* comment or a pattern"),
        (b"*.raw  # photos", "line 1: .* comment or a pattern"),
        (b"*\n\n!keep", "line 3: .* include"),
    ],
)
def test_ambiguous_files(tmp_path, content, message):
    (tmp_path / "list").write_bytes(content)
    with pytest.raises(UsageFailure, match=message):
        given_patterns([], [str(tmp_path / "list")])


NAMES = ("Trip [2024]/a.jpg", "IMG_1.jpg", "b.cr2", "id.key")


@pytest.fixture
def options(folder):
    (folder / "list").write_bytes(b"\xef\xbb\xbfTrip \\[2024\\]\r\nIMG_[[:digit:]]*\r\n*.{raw,cr2}\r\n")
    return ("--exclude-from", "list", "--exclude", "*.{key,pem}")


def test_sync_deletes_no_excluded_entry(run, files, folder, home, options):
    files.write(f"{home}/plain", b"plain")
    create(folder / "t", *NAMES, "stale")
    for wrong in (("--exclude", "*.cr2\r"), ("--exclude-from", "missing")):
        before = contents(folder / "t")
        ran = run("sync", "--delete", *wrong, f":{home}", "t", status=2)
        assert (wrong[0] in ran.stderr, contents(folder / "t")) == (True, before)
    assert "1 deleted" in run("sync", "--delete", *options, f":{home}", "t").stdout
    assert {*NAMES, "plain"} <= contents(folder / "t").keys()


@pytest.mark.parametrize("command", [("put",), ("sync",), ("sync", "--two-way")])
def test_no_excluded_entry_is_uploaded(run, files, folder, home, options, command):
    create(folder / "t", *NAMES, "plain")
    run(*command, "--exclude", "*.{key,pem", "t", f":{home}/t", status=2)
    assert not files.exists(f"{home}/t")
    run(*command, *options, "t", f":{home}/t")
    if "--two-way" in command:
        run(*command, "t", f":{home}/t")
    assert [each.name for each in files.list(f"{home}/t")] == ["plain"]


@pytest.mark.parametrize("pattern", ["cache,tmp", "cache, tmp", "Thumbs.db;cache/", "*.tmp|/cache"])
def test_a_list_stops_at_an_entry_that_it_names(pattern):
    rules = Excludes(given_patterns([pattern], []))
    assert not rules.matches("other", True)
    with pytest.raises(UsageFailure, match="does not cover 'cache'") as failure:
        rules.matches("cache", True)
    as_list, as_name = re.findall(r"'([^']+)' for", str(failure.value))
    assert Excludes(given_patterns([pattern, as_list], [])).matches("cache", True)
    assert not Excludes(given_patterns([as_name], [])).matches("cache", True)


@pytest.mark.parametrize(
    ("pattern", "name"), [("Smith, John", "Smith, John"), ("*,v", "main.c,v"), ("{a,b}c", "bc"), ("[a,b]c", ",c")]
)
def test_a_name_can_have_a_comma(pattern, name):
    rules = Excludes(given_patterns([pattern], []))
    assert [rules.matches(each, False) for each in (name, "a", "v")] == [True, False, False]


def test_no_command_touches_what_a_list_names(run, files, folder, home):
    files.write(f"{home}/plain/file", b"plain")
    files.write(f"{home}/full/d/cache", b"remote")
    create(folder / "t", "gone/cache/only", "stale")
    create(folder / "s", "file")
    for command in (
        ("sync", "--delete", f":{home}/plain", "t"),
        ("sync", "--delete", "s", f":{home}/full"),
        ("sync", "t", f":{home}/new"),
        ("put", "t", f":{home}/new"),
        ("put", "t/gone/cache", f":{home}/new"),
        ("get", f":{home}/full", "got"),
        ("get", f":{home}/full/d/cache", "got"),
        ("sync", "--two-way", "t", f":{home}/both"),
    ):
        assert "'{cache,tmp}'" in run(*command, "--exclude", "cache,tmp", status=2).stderr, command
    assert [each.relative_to(folder).as_posix() for each in folder.rglob("cache")] == ["t/gone/cache"]
    assert [(folder / "t" / each).exists() for each in ("gone/cache/only", "stale")] == [True, True]
    found = run("find", home, "--json", "--name", "{cache,only}").stdout.splitlines()
    assert [json.loads(line)["path"] for line in found] == [f"{home}/full/d/cache"]


def test_get_find_and_watch(run, files, folder, home, options):
    for name in (*NAMES, "plain"):
        files.write(f"{home}/{name}", b"")
    run("get", *options, home, "t")
    assert list(contents(folder / "t")) == ["plain"]
    found = run("find", home, "--json", "--name", "{*.{cr2,KEY},trip \\[*}").stdout.splitlines()
    assert {json.loads(line)["name"] for line in found} == {"b.cr2", "id.key", "Trip [2024]"}
    assert "not closed" in run("find", home, "--name", "*.{cr2", status=1).stderr
    assert "not a pattern" in run("watch", f"{home}/*.pdf", status=2).stderr
