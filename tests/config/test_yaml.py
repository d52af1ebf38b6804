"""What can go wrong in a file, each with its place."""

from pathlib import Path

import pytest

from tests.config.support import Folder


class TestYaml:
    @pytest.mark.parametrize(
        ("yaml", "message"),
        [
            (
                "log:\n  level: info\n  level: debug\n",
                "invalid YAML: duplicate key 'level', first defined on line 2 (L3)",
            ),
            ("log: {}\nserver: {}\nlog: {}\n", "invalid YAML: duplicate key 'log', first defined on line 1 (L3)"),
            (
                "log: {level: info, level: warn}",
                "invalid YAML: duplicate key 'level', first defined on line 1 (L1)",
            ),
            (
                "log:\n\tlevel: info\n",
                "invalid YAML: a tab where only spaces are allowed: indent with spaces (L2)",
            ),
            ("log: [\n", "invalid YAML: expected the node content, but found '<stream end>' (L2)"),
            ("- log\n", "a list given, allowed: a map of sections such as server: and auth:"),
            ("just text\n", "text given, allowed: a map of sections such as server: and auth:"),
            ("log: {}\n---\nlog: {}\n", "invalid YAML: but found another document (L2)"),
            ("log: !!python/object:os.system {}\n", "invalid YAML: tags such as !name aren't allowed (L1)"),
            ("log: {? [a] : b}\n", "invalid YAML: a key must be plain text (L1)"),
            ("log: *nowhere\n", "invalid YAML: found undefined alias 'nowhere' (L1)"),
            ("log:\n  level: a\x07b\n", "invalid YAML: the character U+0007 isn't allowed (L2)"),
            (
                "limits: {max_connections: " + "9" * 5000 + "}",
                "invalid YAML: invalid number or date",
            ),
            (
                "log: {level: 2024-99-99}",
                "invalid YAML: invalid number or date; if it is meant as text, put it in quotes",
            ),
            (
                "log: {level: !!bool maybe}",
                "invalid YAML: invalid number or date; if it is meant as text, put it in quotes",
            ),
            (
                "log: {level: !!int }",
                "invalid YAML: invalid number or date; if it is meant as text, put it in quotes",
            ),
            ("log: " + "[" * 5000, "invalid YAML: nested too deeply"),
        ],
    )
    def test_unusable(self, folder: Folder, yaml: str, message: str) -> None:
        """A file that isn't the YAML we need is refused with the reason and the line."""
        problem = folder.problem(yaml)
        assert problem.replace("/config.yaml, line ", "L").startswith(message)

    def test_not_utf8(self, folder: Folder) -> None:
        """Bytes that are no UTF-8 are refused with their line."""
        folder.write("config.yaml", b"log:\n  level: inf\xf6\n")
        assert (
            folder.problem()
            == "the configuration can't be read: it isn't UTF-8 (line 2); save it as UTF-8 (/config.yaml)"
        )

    def test_byte_order_mark(self, folder: Folder) -> None:
        """A byte order mark is no part of the first key."""
        folder.write("config.yaml", b"\xef\xbb\xbflog: {level: warn}\n")
        assert folder.load().config.log.level == "warn"

    @pytest.mark.parametrize("yaml", ["", "# nothing\n", "---\n", "log:\nserver:\n"])
    def test_empty(self, folder: Folder, yaml: str) -> None:
        """An empty file, or sections without a key, say nothing."""
        assert folder.load(yaml).config.log.level == "info"

    def test_anchors_and_merges(self, folder: Folder) -> None:
        """Anchors, aliases and merge keys work; a map's own entry wins over a merged one, and has its own line."""
        loaded = folder.load(
            "server:\n  read_timeout: &t 7s\n  write_timeout: *t\n"
            "limits: &l\n  download_burst: 9\n  <<: {max_connections: 3, download_burst: 1}\n"
        )
        assert (loaded.config.server.write_timeout, loaded.config.limits.max_connections) == (7.0, 3)
        assert loaded.config.limits.download_burst == 9
        assert loaded.sources["limits.download_burst"].endswith("line 5")

    def test_recursive_alias(self, folder: Folder) -> None:
        """A value that contains itself is a value of the wrong type, no endless loop."""
        assert "a list given" in folder.problem("auth:\n  admins: &a\n  - *a\n")

    def test_many_aliases(self, folder: Folder) -> None:
        """Aliases of aliases aren't multiplied out."""
        levels = "\n".join(f"  - &a{i} [{', '.join([f'*a{i - 1}'] * 9)}]" for i in range(1, 30))
        assert folder.problems(f"auth:\n  admins:\n  - &a0 [x]\n{levels}\n")


class TestMeantAsText:
    @pytest.mark.parametrize(
        ("yaml", "message"),
        [
            (
                "auth: {admins: [no]}",
                "auth.admins[0]: a boolean false given, allowed: 1 to 64 of A-Z a-z 0-9 . _ @ -; YAML",
            ),
            (
                "instance_discovery: {instance_id: 17}",
                "instance_discovery.instance_id: a number 17 given, allowed: 1 to",
            ),
            (
                "instance_discovery: {instance_id: 1.5}",
                "instance_discovery.instance_id: a number 1.5 given, allowed: 1 to",
            ),
            (
                "instance_discovery: {instance_id: 2024-01-01}",
                "instance_discovery.instance_id: a date given, allowed: 1 to",
            ),
            ("server: {listen_addr: 8443}", "server.listen_addr: a number 8443 given, allowed: host:port"),
            ("log: {level: }", "log.level: nothing given, allowed: debug, info, warn, error"),
            ("log: {level: [info]}", "log.level: a list given, allowed: debug, info, warn, error"),
            ("log: info", "log: text given, allowed: a map of keys"),
            (
                "log: {level: off}",
                "log.level: a boolean false given, allowed: debug, info, warn, error; YAML reads",
            ),
        ],
    )
    def test_says_what_yaml_made_of_it(self, folder: Folder, yaml: str, message: str) -> None:
        """Where YAML reads something else than text, the problem says so and what to do."""
        assert folder.problem(yaml).startswith(message)

    def test_digits_must_be_quoted(self, folder: Folder) -> None:
        """A key of digits alone has to be in quotes, and its value isn't shown."""
        problem = folder.problem("auth:\n  api_key_users:\n    bob: 12345678901234567890\n")
        assert problem == (
            "auth.api_key_users.bob: a number given, allowed: at least 16 visible ASCII characters without spaces; "
            "numeric text must be in quotes (/config.yaml, line 3)"
        )
        assert folder.load('auth: {api_key_users: {bob: "12345678901234567890"}}')

    @pytest.mark.parametrize("name", ["no", "17", "1234567890123456789", "~", "2024-01-01", "bob smith", "''"])
    def test_names_that_are_no_text(self, folder: Folder, name: str) -> None:
        """A user id that YAML doesn't read as text, or that isn't one, is refused; it may be a misplaced key."""
        problem = folder.problem(f"auth: {{api_key_users: {{{name}: bob-key-0123456789}}}}")
        assert problem.startswith("auth.api_key_users (a name in it): ")
        assert "1234567890123456789" not in problem
        assert "allowed: 1 to 64 of A-Z a-z 0-9 . _ @ -" in problem

    @pytest.mark.parametrize("name", ["1: {}", "log: {1: x}", "log: {no: x}"])
    def test_other_names_that_are_no_text(self, folder: Folder, name: str) -> None:
        """Sections and keys that are no text are unknown."""
        assert "unknown" in folder.problem(name)


class TestJson:
    @pytest.mark.parametrize(
        ("text", "reason"),
        [
            ('{"log": {"level": "info", "level": "warn"}}', 'duplicate key "level"'),
            ('{"log": ', "Expecting value at line 1, column 9"),
            ('{"limits": {"download_rate": NaN}}', "NaN is not a valid JSON number"),
            ('{"limits": {"max_connections": ' + "9" * 5000 + "}}", "a number with too many digits"),
            ("[" * 200000, "nested too deeply"),
        ],
    )
    def test_unusable(self, folder: Folder, text: str, reason: str) -> None:
        """JSON is read strictly, too."""
        folder.write("config.json", text)
        assert folder.problem() == f"invalid JSON: {reason} (/config.json)"

    def test_list(self, folder: Folder) -> None:
        """A JSON text that is no object is refused."""
        folder.write("config.json", "[]")
        assert folder.problem().startswith("a list given, allowed: a map")

    def test_empty(self, folder: Folder) -> None:
        """An empty file says nothing."""
        folder.write("config.json", "\n")
        assert folder.load().path == Path(folder.path / "config.json")


class TestUnknown:
    @pytest.mark.parametrize(
        ("yaml", "problem"),
        [
            ("server: {listen_adr: x}", "server.listen_adr: unknown; the closest known key is server.listen_addr"),
            ("servr: {}", "servr: unknown; the closest known key is server"),
            (
                "backend: {sqlite_path: x}",
                "backend.sqlite_path: unknown; the closest known key is metadata_store.sqlite_path",
            ),
            (
                "server: {tls_cert_file: x}",
                "server.tls_cert_file: unknown; the closest known key is server.cert_file",
            ),
            ("backend: {root: x}", "backend.root: unknown; the closest known key is backend.localfs_root_path"),
            ("zzzzqqq: {}", "zzzzqqq: unknown"),
        ],
    )
    def test_nearest(self, folder: Folder, yaml: str, problem: str) -> None:
        """An unknown key is an error that names the nearest known one, and never its value."""
        assert folder.problem(yaml) == f"{problem} (/config.yaml, line 1)"


class TestAsPeopleSaveIt:
    @pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
    @pytest.mark.parametrize("line_end", ["\n", "\r\n"])
    def test_encodings(self, folder: Folder, encoding: str, line_end: str) -> None:
        """Editors on Windows write other encodings and line ends."""
        folder.write("config.yaml", f"log:{line_end}  level: debug{line_end}".encode(encoding))
        assert folder.load().config.log.level == "debug"

    @pytest.mark.parametrize("text", ["log:\n\u00a0 level: debug\n", "log:\n  level:\u00a0debug\n"])
    def test_blanks_from_a_web_page(self, folder: Folder, text: str) -> None:
        """A no-break space looks like a blank, and is named with its line."""
        assert "U+00A0" in folder.problem(text)

    def test_a_key_that_is_not_indented(self, folder: Folder) -> None:
        """The section that it belongs into is named."""
        assert "indent it below its section: server.listen_addr" in folder.problem("server:\nlisten_addr: :80\n")

    def test_numbers_of_yaml_1_1(self, folder: Folder) -> None:
        """Neither octal numbers nor those to the base of 60 are read without a word."""
        for number in ("017", "1:30"):
            assert "limits.max_connections" in folder.problem(f"limits: {{max_connections: {number}}}")
