"""Adapts Twisted's agent for treq, which sends the requests to webhook receivers and identity providers."""

from twisted.internet.defer import Deferred
from twisted.web.client import Agent
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IBodyProducer, IResponse
from zope.interface import implementer


@implementer(IAgent)
class TreqAgent:
    """
    An agent that discards cookies, because treq fails on one that is not ASCII.

    :param url: the URL to request instead of treq's. treq rejects IPv6 addresses and host names with ``_``.
    """

    def __init__(self, agent: Agent, url: bytes | None = None) -> None:
        self._agent = agent
        self._url = url

    def request(
        self, method: bytes, uri: bytes, headers: Headers | None = None, bodyProducer: IBodyProducer | None = None
    ) -> Deferred[IResponse]:
        return self._agent.request(method, self._url or uri, headers, bodyProducer).addCallback(_without_cookies)


def _without_cookies(response: IResponse) -> IResponse:
    for name in (b"set-cookie", b"set-cookie2"):
        response.headers.removeHeader(name)
    return response
