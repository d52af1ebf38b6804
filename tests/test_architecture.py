"""The rules of the package's structure, by directory: which imports are allowed, and which modules are pure."""

import ast
import graphlib
import inspect
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import callfs

PACKAGE = Path(callfs.__file__).parent
ROOT = PACKAGE.parent
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted(PACKAGE.rglob("*.py"))
}

VALUES = (
    "callfs",
    "callfs.formats",
    "callfs.migrations",
    "callfs.model",
    "callfs.errors",
    "callfs.paths",
    "callfs.patterns",
    "callfs.account_rules",
    "callfs.bucket_names",
    "callfs.permissions",
    "callfs.grants",
    "callfs.publishing",
    "callfs.sharing",
    "callfs.ids",
    "callfs.crc_digests",
    "callfs.ssh_keys",
    "callfs.media_types",
    "callfs.passive_types",
    "callfs.tokens",
)
ADAPTERS = ("metadata", "backends", "locks", "cluster")
"""The packages behind an interface; another part of the program knows one by its interface and its values."""
LEVELS = (
    VALUES,
    ("runtime", "telemetry", "redis", "config", "raft", "client", "encryption", "callfs.quick_healthcheck"),
    ADAPTERS,
    ("storage",),
    ("fs",),
    ("jobs",),
    ("offline",),
    ("auth",),
    ("web", "sftp", "cli"),
    ("daemon", "callfs.tap", "callfs.__main__"),
)
"""A module imports from its own level and from those above it in this table."""

MIGRATIONS = {
    "config": ("config",),
    "metadata": ("exports", "postgres", "raft", "redis", "sqlite", "stores"),
    "storage": ("findings",),
    "jobs": ("actors", "history", "links", "notifications"),
    "offline": ("backups",),
    "cli": ("sync_state",),
    "client": ("logins",),
}
"""The modules and subpackages of ``callfs.migrations``, by the package whose part they are in the rules below."""

PURE = (
    "raft",
    "config",
    "metadata/decisions",
    "metadata/decisions/tree",
    "metadata/decisions/placement",
    "metadata/decisions/history",
    "metadata/decisions/namespace",
    "metadata/decisions/buckets",
    "metadata/sql",
    "metadata/storage",
    "web",
    "auth",
    "web/semantics",
    "cli/two_way/planning",
)
"""Folders whose own files do no I/O, read no clock, and draw no random numbers."""
READS_FILES = ("callfs.config.files", "callfs.config.references")
USES_TWISTED = ("callfs.web.klein_adapter", "callfs.auth.attempts", "callfs.auth.passwords")
"""Modules in pure folders that need Deferreds or a logger, and are pure otherwise."""

FRONT_END_IMPORTS = {
    "Filesystem",
    "CachedReads",
    "Session",
    "OpenFile",
    "Listing",
    "LinkUse",
    "SingleWrite",
    "Handle",
}
"""All that front ends import besides values: the entry points, the session, and the handles that they return."""

COMMANDS_THAT_BUILD_A_NODE = (
    "callfs.cli.server",
    "callfs.cli.fsck.command",
    "callfs.cli.metadata.commands",
    "callfs.cli.store_job",
    "callfs.cli.backups.creating",
    "callfs.cli.backups.recording",
    "callfs.cli.backups.report",
    "callfs.cli.backups.verifying",
    "callfs.cli.backups.restore",
    "callfs.cli.fsck.rebuild",
    "callfs.cli.fsck.rewinds",
    "callfs.cli.fsck.unclaimed",
    "callfs.cli.doctor",
    "callfs.cli.setup.checks",
    "callfs.cli.exporting.services",
)

NAMES_A_VERSION = re.compile(
    r"""
    (?<!SQLite\ )(?<!text\ )\b[Ff]ormats?[ _]\d | \bFORMAT_\d | \b[Rr]ules\ version
    | (?<![\d.])0\.[1-9]\d*\.\d+(?!\.?\d)
    | \b(older|old|earlier|previous)\ (CallFS|releases?)\b | \bolder\ (nodes?|servers?|clients?)\b
    | \b[Rr]olling\ upgrade | \b[Mm]ixed\ cluster
    """,
    re.VERBOSE,
)
"""A numbered format, a release, or a provision for an older program."""
CHECK_THE_FORMAT = {
    "they open stored data, and pass it to a migration if it is not current": (
        "cluster.log.file",
        "cluster.node",
        "metadata.export.reader",
        "metadata.postgres.opening",
    ),
    "they refuse a peer of another format": ("cluster.transport.handshake", "web.credentials"),
}
"""The modules outside ``callfs.migrations`` that may call the version check, by reason."""

GUARD_NAME = re.compile(r"(may|is|has|check)_\w+|now|earliest|lower_bound|credential_clock|held_from")
"""The names of the functions that a component asks before it deletes, accepts or expires something."""
NOT_GUARDS = (":is_urgent", ":is_wanted")
"""The functions with such a name that only schedule or select work."""
GUARD_VALUES = {
    "auth.attempts": {"root_tag"},
    "auth.authenticator": {"users", "lookups", "limit", "root"},
    "daemon.storage": {"keys"},
    "fs.accounts.keys": {"root_tag"},
    "fs.context": {"users", "link_lifetime"},
    "fs.policies": {"max_keep"},
    "jobs.maintenance.janitor": {"lease", "alarms"},
    "jobs.purge.space_requests": {"settings"},
    "storage.content.executor": {"principal"},
    "storage.context": {"quotas", "keys", "maintenance", "memory"},
    "web.internal.cluster": {"keys"},
}
"""The other parameters and fields that protect something, by module."""

IGNORE_FILE_ERRORS = {
    "it only guesses what an argument means": (
        "cli.backups.divergence",
        "cli.backups.from_repository",
        "cli.completers",
        "cli.files.change",
        "cli.files.transfer",
        "cli.setup.offsite",
        "cli.two_way.notifier",
    ),
    "an inaccessible copy is as useless as a missing one, and another is used or the loss is reported": (
        "backends.localfs.layout",
        "cli.encryption.rewriting",
        "cli.setup.backups",
        "jobs.health.failed_backup",
        "offline.backup.cluster",
        "offline.backup.node",
        "offline.backup.space",
        "offline.backup.verify",
        "offline.blob_tree",
        "offline.offsite.repository",
    ),
    "the error is reported elsewhere": (
        "cli.importing.command",
        "jobs.health.machine",
        "runtime.portable.windows_os",
    ),
    "the answer only selects advice, or an optional step": (
        "cli.setup.logins",
        "daemon.foreign_files",
        "quick_healthcheck",
        "runtime.disk_check",
        "runtime.mounts",
        "runtime.pinned_modules",
    ),
}
"""The modules that may use the tests of ``os.path``, which answer false after any error, by reason."""

IMPURE_MODULES = {
    "twisted",
    "time",
    "random",
    "secrets",
    "socket",
    "os",
    "io",
    "threading",
    "subprocess",
    "sqlite3",
}
IMPURE_NAMES = {"open", "input", "print"}


@cache
def folder(module: str) -> str:
    """The folder of a module within the package, such as ``web/http``."""
    return MODULES[module].relative_to(PACKAGE).parent.as_posix()


def package(module: str) -> str:
    """The folder right below the package in which a module is, or the one that a migration serves."""
    if module.startswith("callfs.migrations."):
        return next(served for served, names in MIGRATIONS.items() if module.split(".")[2] in names)
    return "." if module == "callfs.migrations" else folder(module).split("/")[0]


def level(module: str) -> int:
    """The number of the row of :data:`LEVELS` in which a module is."""
    name = module if package(module) == "." else package(module)
    return next(number for number, row in enumerate(LEVELS) if name in row)


def with_defaults(nodes):
    """Yield the name and the annotation of each parameter and field that has a default."""
    for node in nodes:
        if isinstance(node, ast.arguments):
            positional = [*node.posonlyargs, *node.args][::-1][: len(node.defaults)]
            keywords = [each for each, default in zip(node.kwonlyargs, node.kw_defaults, strict=True) if default]
            yield from ((each.arg, each.annotation) for each in (*positional, *keywords))
        elif isinstance(node, ast.ClassDef):
            fields = (each for each in node.body if isinstance(each, ast.AnnAssign) and each.value)
            yield from ((each.target.id, each.annotation) for each in fields)


@cache
def read(path: Path) -> tuple[frozenset[str], tuple[ast.Import | ast.ImportFrom, ...], tuple]:
    """The plain names that a file calls, its imports and its defaults; read once for all rules."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    calls = {node.func.id for node in nodes if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)}
    imported = tuple(node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom))
    return frozenset(calls), imported, tuple(with_defaults(nodes))


def imports(module: str) -> Iterator[str]:
    """The names of all modules that a module imports, wherever in the file."""
    for node in read(MODULES[module])[1]:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        else:
            assert node.level == 0, f"{module}: relative import"
            assert node.module is not None
            for alias in node.names:
                inner = f"{node.module}.{alias.name}"
                yield inner if inner in MODULES else node.module


def own_imports(module: str) -> set[str]:
    """The modules of this package that a module imports."""
    return {name for name in imports(module) if name.split(".")[0] == "callfs"}


def impurities(module: str) -> set[str]:
    """What a module imports or calls that does I/O, reads a clock, or draws random numbers."""
    return ({name.split(".")[0] for name in imports(module)} & IMPURE_MODULES) | (
        read(MODULES[module])[0] & IMPURE_NAMES
    )


def edges():
    """Return each import within the package, as the importing and the imported module."""
    return [(module, name) for module in MODULES for name in own_imports(module)]


def test_imports_go_downwards() -> None:
    """A module imports only from its own level or from below."""
    assert not [
        (module, name)
        for module, name in edges()
        if level(name) > level(module) and not (module in COMMANDS_THAT_BUILD_A_NODE and package(name) == "daemon")
    ]


def test_no_import_goes_in_a_circle() -> None:
    """Modules can be put into an order in which each comes after all that it imports."""
    graphlib.TopologicalSorter({module: own_imports(module) - {module} for module in MODULES}).prepare()


def test_no_packages_import_each_other() -> None:
    """Within each package, the subpackages and modules can be ordered too, with each subpackage as one unit."""
    siblings = graphlib.TopologicalSorter()
    for module, name in edges():
        importer, imported = module.split("."), name.split(".")
        if (importer[1:2] == ["migrations"]) != (imported[1:2] == ["migrations"]):
            # A store and its migration use each other, so only the package that the migration serves counts.
            importer, imported = ["callfs", package(module)], ["callfs", package(name)]
            if "." in (importer[1], imported[1]):
                continue
        for depth, (one, other) in enumerate(zip(importer, imported, strict=False), 1):
            if one != other:
                siblings.add(".".join(importer[:depth]), ".".join(imported[:depth]))
                break
    siblings.prepare()


def test_adapters_are_known_by_their_interfaces() -> None:
    """Of an adapter package other packages import its interfaces and pure modules, nothing that does I/O."""
    assert not [
        (module, name)
        for module, name in edges()
        if package(module) in (*ADAPTERS, "storage", "fs", "jobs", "auth", "web", "sftp")
        and package(name) in set(ADAPTERS) - {package(module)}
        if not name.endswith(".interfaces") and impurities(name)
        if not module.startswith("callfs.migrations.raft.")  # it replaces the log and the state together
    ]


def test_content_is_reached_only_through_the_encrypting_wrapper() -> None:
    """One module constructs the raw backends."""
    assert {module for module, path in MODULES.items() if read(path)[0] & {"LocalBackend", "S3Backend"}} == {
        "callfs.daemon.storage"
    }


def test_no_guard_has_a_default() -> None:
    """A caller that omitted one would lose its protection silently. Tests use ``tests.support.unguarded``."""
    found = {
        f"{module}:{name}"
        for module, path in MODULES.items()
        for name, annotation in read(path)[2]
        if name in GUARD_VALUES.get(module.removeprefix("callfs."), ())
        or (GUARD_NAME.fullmatch(name) and re.search("Callable|HeldFrom", ast.unparse(annotation)))
    }
    assert {each for each in found if not each.endswith(NOT_GUARDS)} == set()


def test_no_method_is_reassigned() -> None:
    """mypy enforces this, unless it is silenced or the object is typed ``Any``, as stores sometimes are."""
    methods = re.findall(r"    def (\w+)", MODULES["callfs.metadata.interfaces"].read_text())
    pattern = re.compile(rf"method-assign|\.(?<!self\.)(?:{'|'.join(methods)}) = ")
    found = {(module, text) for module, path in MODULES.items() for text in pattern.findall(path.read_text())}
    assert not found


def test_only_the_migrations_name_a_format_or_a_release() -> None:
    """All other code knows one version: its own."""
    sources = [path for suffix in ("py", "sql", "lua", "js", "html") for path in PACKAGE.rglob(f"*.{suffix}")]
    found = [
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for path in sources
        if not {"migrations", "vendor"} & set(path.relative_to(PACKAGE).parts) and path != PACKAGE / "formats.py"
        for line in path.read_text().splitlines()
        if NAMES_A_VERSION.search(line) and not line.startswith("__version__")
    ]
    assert found == []
    for text in ("until format 3", "Feature.FORMAT_5", "as in 0.6.0.", "for older nodes", "rules version 4"):
        assert NAMES_A_VERSION.search(text)


def test_formats_are_compared_only_where_data_or_peers_enter() -> None:
    """``callfs.formats`` has the one version check, and ``FORMAT`` is otherwise only written."""
    sources = {
        module.removeprefix("callfs."): path.read_text()
        for module, path in MODULES.items()
        if "callfs.formats" in own_imports(module) and not module.startswith("callfs.migrations")
    }
    checking = {module for module, text in sources.items() if re.search(r"\b(is_current|check_format)\(", text)}
    assert checking == {module for modules in CHECK_THE_FORMAT.values() for module in modules}
    assert not [
        module for module, text in sources.items() if re.search(r"[<>]=? (formats\.)?FORMAT\b|FORMAT [<>]", text)
    ]


def test_an_error_is_not_taken_for_a_missing_file() -> None:
    """The standard library's tests hide every error. Those of ``callfs.runtime.file_status`` do not."""
    sources = {module.removeprefix("callfs."): path.read_text() for module, path in MODULES.items()}

    def using(pattern):
        return {module for module, text in sources.items() if re.search(pattern, text)}

    methods = "exists|is_dir|is_file|is_symlink|is_socket"
    assert using(rf"(?<!entry)(?<!restic)\.({methods})\(\)|Path\.({methods})") == set()
    allowed = {module for modules in IGNORE_FILE_ERRORS.values() for module in modules}
    assert using(r"os\.path\.(l?exists|isdir|isfile|islink)|from os\.path import") == allowed


def test_pure_modules_do_no_io() -> None:
    """A pure module imports nothing that does I/O, reads a clock or makes chance, and opens no file."""
    pure = {module for module in MODULES if folder(module) in PURE or module in VALUES} - set(READS_FILES)
    found = {module: impurities(module) - ({"twisted"} if module in USES_TWISTED else set()) for module in pure}
    assert not {module: names for module, names in found.items() if names}


def test_the_http_core_knows_no_front_end() -> None:
    """The HTTP servers, routing and access control neither import nor name a protocol that they carry."""
    core = ("web", "auth", "web/server", *(f"web/server/{name}" for name in ("http", "http2", "http3", "streams")))
    allowed = {*core, "web/semantics"}
    for module in MODULES:
        if folder(module) in core and module != "callfs.web":
            assert {folder(name) for name in own_imports(module) if package(name) == "web"} <= allowed, module
            # The table of write options has one entry for each protocol, so that a new option touches one file.
            source = "" if module == "callfs.web.write_options" else MODULES[module].read_text()
            assert not re.findall(r"(?i:\btus\b|webdav|/dav\b|propfind|/v1/uploads|/ws/)|websocket", source), module


def test_the_http_server_does_not_import_the_rest_front_end() -> None:
    """A site is given all its front ends, including the default one."""
    rest = ("callfs.web.front_end", "callfs.web.credentials")
    assert not [
        (module, name) for module, name in edges() if folder(module).startswith("web/server") and name in rest
    ]


def test_offline_operations_do_not_print() -> None:
    """They report through a ``Reporter``, so that they can run without a command line."""
    offline = [module for module in MODULES if package(module) == "offline"]
    assert not [module for module in offline if "click" in imports(module) or "print" in impurities(module)]


def test_one_module_decides_which_cas_clients_accept() -> None:
    """The standard library's default depends on the version of Python."""
    found = [module for module, path in MODULES.items() if "create_default_context(" in path.read_text()]
    assert found == ["callfs.runtime.tls_client"]


def test_rules_name_folders_that_exist() -> None:
    """Every name in the tables above is a folder or a module."""
    named = {name for row in LEVELS for name in row if "." not in name and name != "callfs"} | set(PURE)
    assert not {name for name in named if not (PACKAGE / name).is_dir()}
    assert {f"callfs.{name}" for name in GUARD_VALUES} <= MODULES.keys()
    assert {*VALUES, *READS_FILES, *USES_TWISTED, *COMMANDS_THAT_BUILD_A_NODE} <= MODULES.keys()


def test_the_global_reactor_enters_at_the_top() -> None:
    """Only the composition root and the commands import the global reactor."""
    assert not [
        module
        for module, path in MODULES.items()
        if package(module) != "cli" and level(module) < len(LEVELS) - 1
        for node in read(path)[1]
        if isinstance(node, ast.ImportFrom) and node.module == "twisted.internet"
        if "reactor" in {alias.name for alias in node.names}
    ]


def test_the_plugin_folder_is_a_namespace() -> None:
    """twisted.plugins is shared by many projects: an ``__init__.py`` there would hide all others."""
    assert not list((ROOT / "twisted").rglob("__init__.py"))


def does_io(value: object) -> bool:
    """Return whether a function is asynchronous or takes a context, or a class or module has such a function."""
    if inspect.isfunction(value):
        function = inspect.unwrap(value)
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        return is_async or "context" in inspect.signature(function).parameters
    members = vars(value).values() if inspect.isclass(value) or inspect.ismodule(value) else ()
    return any(does_io(member) for member in members if inspect.isfunction(member))


def test_front_ends_import_only_the_session_and_values() -> None:
    """The API between nodes is not a front end: it serves storage and jobs to other nodes."""
    found = set()
    for module, path in MODULES.items():
        if package(module) in ("web", "sftp") and folder(module) != "web/internal":
            assert "filesystem.context" not in path.read_text(), module
            for node in read(path)[1]:
                origin = getattr(node, "module", "")
                if origin.startswith(("callfs.fs", "callfs.storage", "callfs.jobs", "callfs.metadata")):
                    values = {a.name: getattr(__import__(origin, fromlist=[a.name]), a.name) for a in node.names}
                    found |= {name for name, value in values.items() if does_io(value)}
    assert "Filesystem" in found
    assert found <= FRONT_END_IMPORTS
