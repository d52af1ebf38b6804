"""A client for one CallFS server."""

from callfs.client.accounts import AccountMethods
from callfs.client.changes import ChangeMethods
from callfs.client.copies import CopyMethods
from callfs.client.erase import EraseMethods
from callfs.client.history import HistoryMethods
from callfs.client.links import LinkMethods
from callfs.client.locks import LockMethods
from callfs.client.shares import ShareMethods
from callfs.client.sign_in import SignInMethods
from callfs.client.status import StatusMethods
from callfs.client.sync_state import SyncMethods
from callfs.client.thumbnails import ThumbnailMethods
from callfs.client.tokens import TokenMethods
from callfs.client.usage import UsageMethods
from callfs.client.webhooks import WebhookMethods


class Client(
    CopyMethods,
    ShareMethods,
    LinkMethods,
    LockMethods,
    ChangeMethods,
    WebhookMethods,
    HistoryMethods,
    EraseMethods,
    AccountMethods,
    SignInMethods,
    UsageMethods,
    StatusMethods,
    SyncMethods,
    ThumbnailMethods,
    TokenMethods,
):
    """
    A client for one server and one API key. It can be shared between threads.

    Paths are server paths, such as ``/docs/report.pdf``, as strings or path objects. Every method raises a subclass
    of :class:`~callfs.client.CallFSError` that identifies the cause of a failure. The server resolves ``..`` in a
    path, so add untrusted names with :func:`~callfs.client.safe_join`.

    If the server or the network is temporarily unavailable, requests that are safe to repeat are retried: reads,
    ``mkdir``, ``change``, an unconditional ``write``, and any request that the server reports it did not execute.
    Any other change whose response was lost may have taken effect, and the caller must decide how to proceed.
    If the server stays overloaded, the error's ``is_busy`` is true.

    :param url: the server's base URL, such as ``https://files.example:8443``.
    :param key: an API key.
    :param timeout_seconds: how long a connection may stall. A transfer that the server has queued waits longer
        while another large transfer of this client moves, at most 60 times as long.
    :param patience_seconds: how long a request is retried. Requests are not retried until the server has responded
        at least once.
    :param tls: the trusted certificates and any client certificate. The default is the system's trust store.
    :param address: the host and port to connect to instead of the URL's. The certificate must still match the URL.
    :raises ValueError: the URL or the key is invalid.
    """
