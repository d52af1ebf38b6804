"""
The modules that a node imports at startup, and those that it only pins.

An upgrade may replace the installed files under a running node. Everything that a node can need must therefore be
imported by :func:`load_modules`, or be listed in :data:`LATE_PACKAGES`.

An idle fork server imports this module, which therefore avoids large ones such as ``typing`` and ``pathlib``.
"""

import importlib
import sys
from collections.abc import Iterable

from callfs.runtime.imports import frozen_imports
from callfs.runtime.pinned_modules import pin_packages

REACTOR = "twisted.internet.reactor"

LATE_PACKAGES = (
    # WebSockets
    *("callfs.web.websocket", "autobahn", "txaio", "_nvx_utf8validator", "_nvx_xormasker", "cffi", "pycparser"),
    *(
        "cbor2",
        "click",
        "gettext",
        "sysconfig",
        "cryptography.hazmat.backends",
        "cryptography.hazmat.primitives.kdf",
    ),
    # Webhooks and single sign-on
    *("treq", "multipart", "jwt"),
    # Passwords and second factors
    *("argon2", "_argon2_cffi_bindings", "pyotp", "segno"),
    # Erasure coding
    *("zfec", "argparse"),
    # Each new worker installs a reactor and reads the files of the web UI.
    *(REACTOR, "callfs.web.ui"),
    # Libraries import parts of these on first use.
    *("encodings", "email", "idna", "_strptime"),
)
"""The packages that are imported or read on first use, and those that they import in turn."""

_COMMON_MODULES = ("callfs.daemon.workers.worker", "twisted.internet.default", "encodings.idna")
"""Modules that every process needs: the node itself, the reactor's components, and a codec that ports look up."""


class _LazyReactor:
    """
    A stand-in for the reactor in modules that import it before one is installed, as Klein does without using it.

    Once the process has a reactor, the stand-in delegates to it.
    """

    def callLater(self, *args: object, **kwargs: object) -> object:
        """Delegate to the reactor. txredisapi binds this method at import time."""
        return self.__getattr__("callLater")(*args, **kwargs)  # type: ignore[operator]

    def __getattr__(self, name: str) -> object:
        reactor: object = sys.modules.get(REACTOR)
        if reactor is None or reactor is self:
            raise AttributeError(f"the reactor attribute {name} was accessed at import time")
        return getattr(reactor, name)


def load_modules(extra: Iterable[str]) -> None:
    """
    Import a node's modules without installing a reactor, and pin the packages that it may need later.

    :param extra: the modules of the features that the configuration enables.
    """
    package = vars(importlib.import_module("twisted.internet"))
    has_reactor = REACTOR in sys.modules
    if not has_reactor:
        sys.modules[REACTOR] = package["reactor"] = _LazyReactor()  # type: ignore[assignment]
    with frozen_imports():
        for module in (*_COMMON_MODULES, *extra):
            importlib.import_module(module)
        if not has_reactor:
            del sys.modules[REACTOR], package["reactor"]
        pin_packages(LATE_PACKAGES)
