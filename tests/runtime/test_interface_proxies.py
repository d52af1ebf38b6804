"""Proxies built from zope interfaces."""

from collections.abc import Callable
from typing import Any

import pytest
from zope.interface import Attribute, Interface, implementer

from callfs.runtime.interface_proxies import make_proxy


class ICounter(Interface):
    """Counts."""

    count: int = Attribute("So far.")

    def add(step: int = 1) -> int:
        """Go on; the count."""


class IResetting(Interface):
    """Begins again."""

    def reset() -> None:
        """Back to zero."""


@implementer(ICounter)
class Counter:
    """Has more than the interface says."""

    count = 0

    def add(self, step: int = 1) -> int:
        """Go on; the count."""
        self.count += step
        return self.count

    def secret(self) -> None:
        """What no interface has."""


def test_calls_and_attributes() -> None:
    """Every method goes through the call, and attributes are those of the target at that time."""
    seen: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []

    def call(name: str, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        seen.append((name, args, kwargs))
        return method(*args, **kwargs)

    proxy = make_proxy(Counter(), call, ICounter, IResetting)
    assert (proxy.add(), proxy.add(2), proxy.add(step=3), proxy.count) == (1, 3, 6, 6)
    assert proxy.add.__name__ == "add"
    assert seen == [("add", (), {}), ("add", (2,), {}), ("add", (), {"step": 3})]


def test_nothing_but_the_interfaces() -> None:
    """What the target doesn't provide, or no interface has, the proxy doesn't have either."""
    proxy: Any = make_proxy(Counter(), lambda name, method, *args: method(*args), ICounter, IResetting)
    assert ICounter.providedBy(proxy)
    assert not IResetting.providedBy(proxy)
    with pytest.raises(AttributeError):
        proxy.secret()
