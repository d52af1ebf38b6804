"""Creates proxies for objects that provide zope interfaces."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, cached_property, partial
from typing import Any, TypeVar, cast

from zope.interface import implementer
from zope.interface.interface import Method

T = TypeVar("T")


class _Proxy:
    def __init__(self, target: object, call: Callable[..., Any]) -> None:
        self._target = target
        self._call = call


def make_proxy(target: T, call: Callable[..., Any], *interfaces: Any) -> T:
    """
    Return a proxy that provides those of ``interfaces`` that ``target`` provides, and exposes nothing else.

    :param call: called in place of each method, with the method's name, the target's bound method and the
        arguments.
    :param interfaces: the candidate zope interfaces.
    """
    proxy_class = _proxy_class(*[interface for interface in interfaces if interface.providedBy(target)])
    return cast(T, proxy_class(target, call))


@cache
def _proxy_class(*interfaces: Any) -> type[_Proxy]:
    members = {
        name: _method(name) if isinstance(member, Method) else _attribute(name)
        for interface in interfaces
        for name, member in interface.namesAndDescriptions(all=True)
    }
    return cast(type[_Proxy], implementer(*interfaces)(type("Proxy", (_Proxy,), members)))


def _method(name: str) -> cached_property[Callable[..., Any]]:
    def bound(proxy: _Proxy) -> Callable[..., Any]:
        method = partial(proxy._call, name, getattr(proxy._target, name))
        method.__name__ = name  # type: ignore[attr-defined]
        return method

    return cached_property(bound)


def _attribute(name: str) -> property:
    return property(lambda self: getattr(self._target, name))
