"""Creates proxies for objects that provide zope interfaces."""

from collections.abc import Callable
from functools import cache, cached_property, partial
from operator import attrgetter
from typing import Any, cast

from zope.interface import implementer
from zope.interface.interface import Method


class _Proxy:
    def __init__(self, target: object, bind: Callable[[str], Callable[..., Any]]) -> None:
        self._target = target
        self._bind = bind


def make_proxy[T](target: T, call: Callable[..., Any], *interfaces: Any) -> T:
    """
    Return a proxy that provides those of ``interfaces`` that ``target`` provides, and exposes nothing else.

    :param call: called in place of each method, with the method's name, the target's bound method and the
        arguments.
    :param interfaces: the candidate zope interfaces.
    """

    def bind(name: str) -> Callable[..., Any]:
        method = partial(call, name, getattr(target, name))
        method.__name__ = name  # type: ignore[attr-defined]
        return method

    proxy_class = _proxy_class(*[interface for interface in interfaces if interface.providedBy(target)])
    return cast(T, proxy_class(target, bind))


def with_methods[T](target: T, interface: Any, **methods: Callable[..., Any]) -> T:
    """Return a proxy with the given methods of an interface. Its other methods are the target's own, unwrapped."""
    assert all(isinstance(interface.get(name), Method) for name in methods)
    return cast(T, _proxy_class(interface)(target, lambda name: methods.get(name) or getattr(target, name)))


@cache
def _proxy_class(*interfaces: Any) -> type[_Proxy]:
    members = {
        name: _method(name) if isinstance(member, Method) else _attribute(name)
        for interface in interfaces
        for name, member in interface.namesAndDescriptions(all=True)
    }
    return cast(type[_Proxy], implementer(*interfaces)(type("Proxy", (_Proxy,), members)))


def _method(name: str) -> cached_property[Callable[..., Any]]:
    return cached_property(lambda proxy: proxy._bind(name))


def _attribute(name: str) -> property:
    return property(attrgetter(f"_target.{name}"))
