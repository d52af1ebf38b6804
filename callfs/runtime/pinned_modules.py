"""
Lets a process import modules late, in the version that was installed when it started.

Pinning a module costs a few system calls, about a twentieth of importing it. A finder at the front of
``sys.meta_path`` then loads it from its pinned files (:mod:`callfs.runtime.pinned_files`), whoever imports it.
Other modules come from the disk as usual, except that a module of CallFS is refused once CallFS has been upgraded.

An idle fork server imports this module, which therefore avoids large ones such as ``typing`` and ``pathlib``.
"""

import io
import os
import struct
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source, find_spec, spec_from_file_location
from types import ModuleType

import callfs
from callfs.runtime import pinned_files
from callfs.runtime.shared_memory import shared_memory

INSTALLATION = pinned_files.signature(callfs.__file__)
"""Identifies the installation of CallFS from which this process started. Every upgrade replaces that file."""

UPGRADED = "CallFS was upgraded or removed while this node was running; restart the node"

_PACKAGE_FILE = "__init__.py"
_HEADER_BYTES = 16
_UNCHECKED_HEADER = MAGIC_NUMBER + b"\1\0\0\0"
"""The start of a bytecode file that is valid whatever its source contains (PEP 552)."""

_modules: dict[str, tuple[str, int, int]] = {}
"""The path of each pinned module, and the modification time and size of its source, by name."""
_packages: set[str] = set()
_data_directories: set[str] = set()


def is_upgraded() -> bool:
    """Return whether CallFS has been replaced or removed since this process started."""
    return pinned_files.signature(callfs.__file__) != INSTALLATION


def imported_modules() -> dict[str, str]:
    """Return the paths of this process's modules by name. That of a namespace package is its directory."""
    paths = {}
    for name, module in list(sys.modules.items()):
        path = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", ())), None)
        locations = None if path else getattr(sys.modules.get(name.rpartition(".")[0]), "__path__", None)
        # Some modules, such as klein.resource, replace themselves with another object.
        if locations and (spec := PathFinder.find_spec(name, locations)):
            path = spec.origin
        if isinstance(path, str):
            paths[name] = path
    return paths


def pin_modules(paths: Mapping[str, str]) -> None:
    """Pin the modules that are not yet imported, given their paths by name."""
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    for name, path in paths.items():
        if name not in sys.modules and name not in _modules:
            with suppress(OSError):  # such a module is left to the usual finders
                _pin_module(name, path)


def pin_packages(names: Iterable[str]) -> None:
    """Pin all modules and data files of those packages and single modules that are installed and not yet pinned."""
    paths: dict[str, str] = {}
    for name in names:
        spec = None if name in _packages else _find_installed(name)
        _packages.add(name)
        if spec is not None and spec.submodule_search_locations:
            paths |= _pin_data_and_list_modules(name, spec.submodule_search_locations[0])
        elif spec is not None and spec.has_location and spec.origin:
            paths[name] = spec.origin
    pin_modules(paths)


def _find_installed(name: str) -> ModuleSpec | None:
    """Find a module without importing the packages above it."""
    parent = name.rpartition(".")[0]
    if not parent:
        return find_spec(name)
    package = _find_installed(parent)
    return package and PathFinder.find_spec(name, package.submodule_search_locations)


def _pin_data_and_list_modules(package: str, directory: str) -> dict[str, str]:
    paths = {package: directory}
    for entry in list(os.scandir(directory)):
        stem = entry.name.partition(".")[0]
        if entry.is_dir():
            if entry.name not in ("__pycache__", "test", "tests"):
                paths |= _pin_data_and_list_modules(f"{package}.{entry.name}", entry.path)
        elif entry.name.removeprefix(stem) in (".py", *EXTENSION_SUFFIXES):
            paths[package if entry.name == _PACKAGE_FILE else f"{package}.{stem}"] = entry.path
        else:
            pinned_files.pin(entry.path)
            _data_directories.add(directory)
    return paths


def _pin_module(name: str, path: str) -> None:
    status = os.stat(path)
    modified, size = int(status.st_mtime), status.st_size
    if path.endswith(".py"):
        header = pinned_files.pin(cache_from_source(path), _HEADER_BYTES) or b""
        expected = struct.pack("<4sIII", MAGIC_NUMBER, 0, modified & 0xFFFFFFFF, size)
        if not header.startswith((expected, _UNCHECKED_HEADER)) and pinned_files.pin(path) is None:
            return
    elif path.endswith(tuple(EXTENSION_SUFFIXES)):
        if pinned_files.pin(path) is None:
            return
    elif not os.path.isdir(path):
        return
    _modules[name] = path, modified, size


class _Finder:
    """The entry of ``sys.meta_path`` that finds the pinned modules."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        """See ``importlib.abc.MetaPathFinder``."""
        if name not in _modules:
            if name.startswith("callfs.") and is_upgraded():
                raise ImportError(f"cannot import {name}: {UPGRADED}", name=name)
            return None
        path = _modules[name][0]
        # The stubs still demand load_module of a loader, which Python 3.15 has removed.
        if path.endswith(".py"):
            return spec_from_file_location(name, path, loader=_Loader(name, path))  # type: ignore[arg-type]
        if path.endswith(tuple(EXTENSION_SUFFIXES)):
            path = _loadable(path)
            return spec_from_file_location(name, path, loader=ExtensionFileLoader(name, path))  # type: ignore[arg-type]
        namespace = ModuleSpec(name, None)
        namespace.submodule_search_locations = [path]
        return namespace


def _loadable(path: str) -> str:
    """Return a path from which the dynamic linker can load a pinned extension module."""
    if pinned_files.is_current(path):
        return path
    content = pinned_files.read(path)
    # The descriptor stays open. The linker would take another module with the same path for this one.
    descriptor = shared_memory(os.path.basename(path), len(content))
    os.pwrite(descriptor, content, 0)
    return f"/proc/self/fd/{descriptor}"


class _Loader(SourceFileLoader):
    """The loader of a pinned Python module."""

    def path_stats(self, path: str) -> Mapping[str, int]:
        """Describe the source as it was when it was pinned."""
        _, modified, size = _modules[self.name]
        return {"mtime": modified, "size": size}

    def get_data(self, path: str) -> bytes:
        """Return the content of a file, unless it is not pinned and may belong to another version."""
        if not pinned_files.is_pinned(path) and path in (self.path, cache_from_source(self.path)):
            status = os.stat(self.path)
            if (self.path, int(status.st_mtime), status.st_size) != _modules[self.name]:
                raise OSError(f"{self.path} has changed while this node was running; restart the node")
        return pinned_files.read(path)

    def set_data(self, *_args: object, **_kwargs: object) -> None:
        """Write no bytecode, because the directory may belong to another version by now."""

    def exec_module(self, module: ModuleType) -> None:
        """Run a module. Meanwhile it can open the pinned files beside it, as Autobahn does with its C sources."""
        namespace = vars(module)
        if os.path.dirname(self.path) in _data_directories:
            namespace["open"] = _open
        try:
            super().exec_module(module)
        finally:
            if namespace.get("open") is _open:
                del namespace["open"]


def _open(path: str, mode: str = "r", *args: object, **kwargs: object) -> object:
    if mode not in ("r", "rb") or not pinned_files.is_pinned(str(path)):
        return open(path, mode, *args, **kwargs)  # type: ignore[call-overload]
    content = pinned_files.read(str(path))
    return io.BytesIO(content) if mode == "rb" else io.StringIO(content.decode())
