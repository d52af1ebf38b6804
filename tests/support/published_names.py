"""
Finds the names that others write down: of metrics, log events, the command line and the Python client.

It reads the source of any version of the package, and imports nothing of it.
"""

import ast
import dataclasses
import dis
import inspect
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import click

_METRIC = "callfs_"
_MAKERS = ("counter", "export_counts", "gauge", "histogram", "durations")
_PROTOCOL_METHODS = ("__enter__", "__iter__", "__next__")


class Source:
    """
    The modules of a package.

    :param package: its folder.
    """

    def __init__(self, package: Path) -> None:
        self._texts = [path.read_text() for path in sorted(package.rglob("*.py"))]
        self._walk = cache(lambda text: list(ast.walk(ast.parse(text))))

    def _nodes(self, kind: type[Any], word: str = "") -> Iterator[Any]:
        """Yield the nodes of one kind, from the modules that contain a word."""
        texts = (text for text in self._texts if word in text)
        return (node for text in texts for node in self._walk(text) if isinstance(node, kind))

    def metrics(self) -> dict[str, list[str]]:
        """Every metric, with its labels."""
        return {name: labels for name, (_, labels) in self.described_metrics().items()}

    def described_metrics(self) -> dict[str, tuple[str, list[str]]]:
        """Every metric, with its text for people and its labels."""
        return {
            words[0]: (words[1], sorted(words[2:]))
            for call in self._nodes(ast.Call, _METRIC)
            if any(maker in _called(call).lower() for maker in _MAKERS)
            and (words := [word for argument in call.args for word in _words(argument)])
            and words[0].startswith(_METRIC)
        }

    def events(self) -> list[str]:
        """What the log's field ``event`` can be: given by name, or at the place of a parameter called so."""
        places = {
            function.name: place
            for function in self._nodes(ast.FunctionDef)
            for place, parameter in enumerate(function.args.args[1:])
            if parameter.arg == "event"
        }
        found = set()
        for call in self._nodes(ast.Call):
            for keyword in call.keywords:
                if keyword.arg == "event" or (keyword.arg or "").endswith("_event"):
                    found.update(_words(keyword.value))
            place = places.get(_called(call))
            if place is not None and len(call.args) > place:
                found.update(_words(call.args[place]))
        for assignment in self._nodes(ast.Assign):
            if any(isinstance(target, ast.Name) and target.id.endswith("_EVENT") for target in assignment.targets):
                found.update(_words(assignment.value))
        for dictionary in self._nodes(ast.Dict):
            for key, value in zip(dictionary.keys, dictionary.values, strict=True):
                if isinstance(key, ast.Constant) and key.value == "event":
                    found.update(_words(value))
        return sorted(found)


def _called(call: ast.Call) -> str:
    function = call.func
    return function.attr if isinstance(function, ast.Attribute) else getattr(function, "id", "")


def _words(node: ast.AST) -> list[str]:
    """The texts that an expression can be, or that stand in a list."""
    if isinstance(node, ast.Constant):
        return [node.value] if isinstance(node.value, str) else []
    if isinstance(node, ast.IfExp):
        return [*_words(node.body), *_words(node.orelse)]
    if isinstance(node, ast.List | ast.Tuple):
        return [word for element in node.elts for word in _words(element)]
    return []


@cache
def commands(group: click.Group, name: str = "callfs") -> dict[str, dict[str, list[str]]]:
    """Every command: the spellings of its options, and what has to be given."""
    found = {name: _described(group)}
    context = click.Context(group)
    for each in group.list_commands(context):
        command = group.get_command(context, each)
        assert command is not None
        if isinstance(command, click.Group):
            found |= commands(command, f"{name} {each}")
        else:
            found[f"{name} {each}"] = _described(command)
    return found


def _described(command: click.Command) -> dict[str, list[str]]:
    options = [each for each in command.params if isinstance(each, click.Option)]
    return {
        "options": sorted(spelling for each in options for spelling in (*each.opts, *each.secondary_opts)),
        "arguments": [each.name or "" for each in command.params if isinstance(each, click.Argument)],
        "needed": sorted(each.name or "" for each in command.params if each.required),
    }


@cache
def classes(package):
    """Describe each class that a package exports: its public bases, attributes and methods."""
    exported = {name: getattr(package, name) for name in package.__all__}
    exported = {name: value for name, value in exported.items() if inspect.isclass(value)}
    found = {}
    for name, cls in exported.items():
        # Members that come from the standard library differ between versions of Python.
        own = [base for base in reversed(cls.__mro__) if base.__module__.startswith(package.__name__)]
        members = {key: value for base in own for key, value in vars(base).items()}
        fields = [field for base in own for field in _instance_attributes(base)]
        if dataclasses.is_dataclass(cls):
            fields = [field.name for field in dataclasses.fields(cls)]
        # Programs construct only the client. They receive the instances of all other classes.
        special = (*_PROTOCOL_METHODS, "__init__") if name == "Client" else _PROTOCOL_METHODS
        public = {key: value for key, value in members.items() if not key.startswith("_") or key in special}
        methods = {key: _parameters(value) for key, value in sorted(public.items()) if inspect.isfunction(value)}
        bases = [base for base in cls.__mro__[1:-1] if base in exported.values() or base.__module__ == "builtins"]
        found[name] = {
            "bases": [base.__name__ for base in bases],
            "attributes": sorted({*fields, *public} - methods.keys()),
            "methods": methods,
        }
    return found


def _instance_attributes(cls):
    steps = dis.get_instructions(cls.__init__) if inspect.isfunction(cls.__init__) else ()
    return [step.argval for step in steps if step.opname == "STORE_ATTR" and not step.argval.startswith("_")]


def _parameters(method):
    parameters = list(inspect.signature(method).parameters.values())[1:]
    named = [each for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    return {
        "positional": [each.name for each in named if each.kind != each.KEYWORD_ONLY],
        "keyword": [each.name for each in named if each.kind != each.POSITIONAL_ONLY],
        "needed": [each.name for each in named if each.default is each.empty],
    }
