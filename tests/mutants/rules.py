"""
Finds the permission checks, checksum checks and sync calls in syntax trees.

The rules depend on names, not on locations. Extend the patterns when a new kind of check appears.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from textwrap import shorten
from typing import Literal

REFUSAL = re.compile(
    r"PermissionDenied|AuthenticationFailed|NotSignedIn|LinkExpired|LinkUsed|\.refusal\(|_denied\(|_unknown_key"
    r"|TokenExpired|_not_a_signing_key|parent_segment_error"
    r"|AccessDenied|AccessForbidden|SignatureDoesNotMatch|TooSkewed|HandshakeRefused\((?!'malformed|'version)"
    r"|Mismatch|BadDigest|Damaged|CorruptSource|_identity_error"
    r"|not_a_publisher\(|\bblocked\(|acls_disabled\("
)
"""Matches a ``raise`` statement that reports a failed check."""
PERMITS = re.compile(
    r"_?may_(change|create|delete|destroy|inspect|list|manage|publish|read|see|write)\w*|owns|passes_ancestors"
    r"|was_in_scope|_?is_(in_scope|waypoint|visible\w*|listable|listed|accessible|open_to|unlocked|confidential)"
    r"|is_public|has_public_acl|admits|allows_downloads?(_below)?|accepts_type|is_within_token"
    r"|compare_digest|accepts_password|verify_(password|blob)|_?is_(authentic|signed\w*|intact\w*)"
)
"""Matches the name of a function that returns true if a check passes."""
PRIVILEGED = {
    **dict.fromkeys(("is_admin", "level"), True),
    **dict.fromkeys(("is_limited", "is_restricted", "is_disabled", "has_sender_changed"), False),
}
"""Attributes that conditions test, each with the value that allows more."""
LEVEL = re.compile(r"(Level\.|_)(READ|APPEND|WRITE|MANAGE)")
MUST_MATCH = re.compile(
    r"sha256|digest|checksum|crc|md5|fingerprint|\.(user|user_id|key_id|session_epoch)\b|nonce|azp|issuer"
)
"""Matches a comparison of digests or of identities."""
CHECKER = re.compile(r"_?(check|require|verify)(_\w+)?")
"""Matches the name of a function that raises if a check fails. It counts only if it contains a check."""
DECLARED_CHECKERS = {"precheck"}
"""The names under which ``route`` calls the checks that a route declares."""
SYNC = re.compile(r"f(data)?sync|_?sync(fs|_(all|batch|directory|entries|names?|one|path|tree))?")
SYNCHRONOUS = re.compile(r"(PRAGMA synchronous = |'synchronous_commit', ')(FULL|NORMAL|on)")
NARROWING = ("without_admin", "without_sessions")
"""Functions and methods that return their operand with fewer rights. Their mutants return it unchanged."""
DURABLE_WRITES = ("replace_durably", "make_directories")
"""Functions that write and sync. Their mutants only write."""

Function = ast.FunctionDef | ast.AsyncFunctionDef
Kind = Literal["condition", "check", "expression"]


@dataclass(frozen=True, eq=False)
class Mutant:
    """
    The replacement of one expression.

    :param function: the enclosing function, as ``name`` or ``Class.name``.
    :param kind: determines when the mutant affects a test: a ``condition`` when it has the other truth value, a
        ``check`` when it raises, and any other ``expression`` whenever it is evaluated.
    :param old: the text of ``node``.
    :param tests: a prefix of the IDs of the tests that must detect the mutant.
    """

    file: str
    function: str
    node: ast.expr
    kind: Kind
    old: str
    new: str
    tests: str = ""

    def __str__(self) -> str:
        return f"{self.file}:{self.node.lineno} {self.function}: {self.old} -> {shorten(self.new, 60)}"


def functions(scope: ast.Module | ast.ClassDef, prefix: str = "") -> Iterator[tuple[str, Function]]:
    """Yield the functions and methods with their names. Nested functions are part of the enclosing one."""
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from functions(node, f"{node.name}.")
        elif isinstance(node, Function):
            yield prefix + node.name, node


def generate(trees: dict[str, ast.Module]) -> list[Mutant]:
    """Return the mutants of the modules, which are keyed by file."""
    everything = [(file, name, node) for file, tree in trees.items() for name, node in functions(tree)]
    checkers = _checkers([(file, node) for file, _, node in everything if CHECKER.fullmatch(node.name)])
    checkers |= DECLARED_CHECKERS
    mutants = []
    for file, name, function in everything:
        sites = [(node, "condition", str(value)) for node, value in _conditions(function).items()]
        sites += [(node, "check", "None") for node in _checker_calls(file, function, checkers)]
        sites += [(node, "expression", new) for node, new in _expressions(function, _constants(trees[file]))]
        mutants += [Mutant(file, name, node, kind, ast.unparse(node), new) for node, kind, new in sites]
    return sorted(mutants, key=lambda each: (each.file, each.node.lineno, each.node.col_offset))


def _name(node: ast.AST) -> str:
    return getattr(node, "attr", None) or getattr(node, "id", "")


def _callee(node: ast.AST) -> str:
    call = node.value if isinstance(node, ast.Await) else node
    return _name(call.func) if isinstance(call, ast.Call) else ""


def _nodes(function: Function) -> list[ast.AST]:
    """Return the nodes of a function's body, outermost first. An ``await`` represents its operand."""
    nodes = [node for statement in function.body for node in ast.walk(statement)]
    awaited = {node.value for node in nodes if isinstance(node, ast.Await)}
    return [node for node in nodes if node not in awaited]


def _conditions(function: Function) -> dict[ast.expr, bool]:
    """Return the conditions that are checks, each with the value that lets everything pass."""
    nodes = _nodes(function)
    tested = {operand for node in nodes for operand in _tested_operands(node)}
    found = {node: value for node in nodes if (value := _passing_value(node, node in tested)) is not None}
    for node in nodes:
        parts = ()
        if isinstance(node, ast.If) and _refuses(node.body[-1]):
            parts = _requirements(node.test, False)
        elif isinstance(node, ast.Return) and node.value and PERMITS.fullmatch(function.name):
            parts = _requirements(node.value, True)
        for part, value in parts:
            if not isinstance(part, ast.Constant) and found.keys().isdisjoint(ast.walk(part)):
                found[part] = value
    return found


def _refuses(node: ast.AST) -> bool:
    return isinstance(node, ast.Raise) and REFUSAL.search(ast.unparse(node)) is not None


def _tested_operands(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.If(test=operand) | ast.IfExp(test=operand) | ast.UnaryOp(ast.Not(), operand):
            return [operand]
        case ast.BoolOp(values=operands) | ast.comprehension(ifs=operands):
            return operands
    return []


def _passing_value(node: ast.AST, is_tested: bool) -> bool | None:
    """Return the value of a check that passes, or ``None`` if the node is not a check."""
    if PERMITS.fullmatch(_callee(node)) or (is_tested and _callee(node) == "level_at"):
        return True
    match node:
        case ast.Call() if _callee(node) == "is_expired":
            return False
        case ast.Attribute(attr=name) if is_tested:
            return PRIVILEGED.get(name)
        case ast.BinOp(_, ast.BitAnd(), ast.Name("OTHERS_MAY_READ")) if is_tested:
            return True
        case ast.Compare(left, [ast.Lt() | ast.GtE() as operator], [right]):
            if LEVEL.fullmatch(ast.unparse(right)) or _name(left) == "level" or _callee(left) == "level_at":
                return isinstance(operator, ast.GtE)
        case ast.Compare(left, [ast.Eq() | ast.NotEq() | ast.In() | ast.NotIn() as operator], [right]):
            is_format = any(isinstance(each, ast.Constant) or _name(each).isupper() for each in (left, right))
            if not is_format and _callee(left) != "len" and MUST_MATCH.search(ast.unparse(node)):
                return isinstance(operator, ast.Eq | ast.In)
    return None


def _requirements(node: ast.expr, value: bool) -> list[tuple[ast.expr, bool]]:
    """Split a condition into the parts that must all hold for it to have ``value``."""
    if isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not):
        return _requirements(node.operand, not value)
    if isinstance(node, ast.BoolOp) and isinstance(node.op, ast.And if value else ast.Or):
        # Beside other operands, a comparison with None only protects them from an AttributeError.
        operands = [each for each in node.values if not re.fullmatch(r"[\w.]+ is (not )?None", ast.unparse(each))]
        return [part for each in operands or node.values for part in _requirements(each, value)]
    return [(node, value)]


def _checkers(candidates: list[tuple[str, Function]]) -> set[str]:
    """Return the scoped names of the functions that make a check, directly or through each other."""
    found = {
        _scoped(file, function.name)
        for file, function in candidates
        if _conditions(function) or any(map(_refuses, ast.walk(function)))
    }
    while more := {_scoped(file, f.name) for file, f in candidates if _checker_calls(file, f, found)} - found:
        found |= more
    return found


def _scoped(file: str, name: str) -> str:
    """Qualify a private or generic name by its file, because other files use it for other functions."""
    return f"{file}:{name}" if name.startswith("_") or name in ("check", "require") else name


def _checker_calls(file: str, function: Function, checkers: set[str]) -> list[ast.expr]:
    calls = [node.value for node in ast.walk(function) if isinstance(node, ast.Expr)]
    return [call for call in calls if _scoped(file, _callee(call)) in checkers]


def _constants(tree: ast.Module) -> dict[str, ast.expr]:
    return {_name(node.targets[0]): node.value for node in tree.body if isinstance(node, ast.Assign)}


def _expressions(function: Function, constants: dict[str, ast.expr]) -> Iterator[tuple[ast.expr, str]]:
    """Yield the syncs, the removals of rights and the levels that are passed to checks, with replacements."""
    for node in _nodes(function):
        literal = constants.get(node.id) if isinstance(node, ast.Name) else node
        if SYNC.fullmatch(_callee(node)):
            yield node, "True"
        elif isinstance(literal, ast.Constant) and SYNCHRONOUS.search(str(literal.value)):
            yield node, repr(SYNCHRONOUS.sub(r"\1off", literal.value))
        elif isinstance(node, ast.Name) and node.id in DURABLE_WRITES:
            yield node, f"_mutant_probe.without_fsync({node.id})"
        elif _callee(node) in NARROWING:
            yield node, ast.unparse(node.args[0] if node.args else node.func.value)
        elif _callee(node) and not re.search(r"refusal|denied|^(min|max|[A-Z].*)$", _callee(node)):
            for argument in (node.value if isinstance(node, ast.Await) else node).args:
                if SYNC.fullmatch(_name(argument)):
                    yield argument, "lambda *_: True"
                elif isinstance(argument, ast.Attribute) and LEVEL.fullmatch(ast.unparse(argument)):
                    yield argument, "Level.NONE"
