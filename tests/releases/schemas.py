"""
Describes the stored types with all their fields, and tells whether later types still read their values.

No scenario gives every optional field a value. A description has what matters for decoding: the names, order, types
and defaults of fields, tags, and the members of enumerations. The names of classes are only labels.
"""

import msgspec
from msgspec import inspect

_TAG_AND_FORM = ("tag", "tag_field", "is_array")


def describe(types):
    """Return the content of ``schemas.json`` for the types of some kinds."""
    classes = {}
    kinds = {kind: _describe(inspect.type_info(each), classes) for kind, each in sorted(types.items())}
    return msgspec.json.decode(msgspec.json.encode({"kinds": kinds, "classes": classes}))


def _describe(info, classes):
    """Return a type as a list that starts with its category. A class refers to its entry in ``classes``."""
    if isinstance(info, inspect.Metadata):
        return _describe(info.type, classes)
    if hasattr(info, "fields"):
        name = f"{info.cls.__module__.removeprefix('callfs.')}.{info.cls.__qualname__}"
        if name not in classes:
            classes[name] = None  # A class can contain itself.
            classes[name] = _describe_class(info, classes)
        return ["class", name]
    if isinstance(info, inspect.EnumType):
        return ["one of", *(each.value for each in info.cls)]
    if isinstance(info, inspect.LiteralType):
        return ["one of", *info.values]
    if isinstance(info, inspect.UnionType):
        return ["union", *(_describe(each, classes) for each in info.types)]
    if isinstance(info, inspect.TupleType):
        return ["tuple", *(_describe(each, classes) for each in info.item_types)]
    if isinstance(info, inspect.DictType):
        return ["map", _describe(info.key_type, classes), _describe(info.value_type, classes)]
    if isinstance(info, inspect.CollectionType):
        return ["array", _describe(info.item_type, classes)]
    return [type(info).__name__.removesuffix("Type").lower()]


def _describe_class(info, classes):
    fields = {}
    for field in info.fields:
        fields[field.encode_name] = described = {"type": _describe(field.type, classes)}
        if not field.required:
            default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
            described["default"] = "<unset>" if default is msgspec.NODEFAULT else _plain(default)
    return {
        "tag": getattr(info, "tag", None),
        "tag_field": getattr(info, "tag_field", None),
        "is_array": isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False),
        "fields": fields,
    }


def _plain(default):
    """Return a default. A class's own defaults are omitted, so that it can gain fields."""
    if not hasattr(info := inspect.type_info(type(default)), "fields"):
        return default
    return {
        each.encode_name: _plain(value)
        for each in info.fields
        if (value := getattr(default, each.name)) != each.default
    }


def incompatibilities(old, new):
    """Return the reasons why the types of one description cannot read all values of an earlier one."""
    comparison = _Comparison(old["classes"], new["classes"])
    found = [f"{kind} is gone" for kind in old["kinds"] if kind not in new["kinds"]]
    for kind in old["kinds"].keys() & new["kinds"].keys():
        found += comparison.of_types(old["kinds"][kind], new["kinds"][kind], kind)
    return sorted(set(found))


class _Comparison:
    def __init__(self, old_classes, new_classes):
        self._old, self._new, self._results = old_classes, new_classes, {}

    def of_types(self, old, new, where):
        if old[0] == "union":
            return [problem for each in old[1:] for problem in self.of_types(each, new, where)]
        if new[0] == "union":
            results = [self.of_types(old, each, where) for each in new[1:] if each[0] == old[0]]
            return min(results, key=len, default=[f"{where} no longer allows {old}"])
        if old[0] == new[0] == "class":
            if (pair := (old[1], new[1])) not in self._results:
                self._results[pair] = []  # A class can contain itself.
                self._results[pair] = list(self._of_classes(self._old[old[1]], self._new[new[1]], old[1]))
            return self._results[pair]
        if old[0] == new[0] == "one of":
            return [f"{where} no longer allows {each!r}" for each in old[1:] if each not in new[1:]]
        if (old[0], len(old)) != (new[0], len(new)):
            return [f"{where} was {old}, and is {new}"]
        return [problem for pair in zip(old[1:], new[1:], strict=True) for problem in self.of_types(*pair, where)]

    def _of_classes(self, old, new, name):
        yield from (f"{name} has another {key}" for key in _TAG_AND_FORM if old[key] != new[key])
        before, now = old["fields"], new["fields"]
        if old["is_array"] and list(now)[: len(before)] != list(before):
            yield f"{name} is stored as an array, and its fields have other positions"
        yield from (
            f"{name}.{key} is new and required" for key in now if key not in before and "default" not in now[key]
        )
        for key, field in before.items():
            if key not in now:
                yield f"{name}.{key} is gone"
                continue
            if "default" in field and now[key].get("default", "<required>") != field["default"]:
                yield f"{name}.{key} has another default"
            yield from self.of_types(field["type"], now[key]["type"], f"{name}.{key}")
