"""
The client for CallFS servers, blocking or for asyncio. Its public names remain compatible across versions::

    from callfs.client import Client, FileNotFound

    with Client("http://127.0.0.1:8443", key) as files:
        files.write("/docs/hello.txt", b"hello")
        print(files.read("/docs/hello.txt"))

The package imports no server code. Apart from the fsspec adapter, it depends only on the standard library.

=======================  ==================================================================
``client.py``            :class:`Client`, which combines the methods of the modules below
``aio/``                 :class:`AsyncClient`, which runs a :class:`Client` in threads
``calls.py``             Lets another thread cancel a call
``servers.py``           The logins that ``callfs login`` saves, and :func:`connect`
``base.py``              Sends requests, retries them and decodes the responses
``files.py``             The methods that list, read, move, change and delete files
``writes.py``            The methods that upload content
``appends.py``           Appends to a file, for the fsspec adapter
``copies.py``            The methods that copy a file
``tree_copies.py``       Has the server copy a directory
``readers.py``           The intents that say who should read a result
``links.py``             The methods for share links
``locks.py``             :class:`Lock` and its method
``thumbnails.py``        :class:`Thumbnail` and its method
``tokens.py``            :class:`Token` and the method that signs one
``names.py``             :func:`safe_join`, for untrusted names
``values/``              Return values, such as :class:`Entry`, :class:`Stored` and :class:`Link`
``changes.py``           The change feed: :class:`Change`, :class:`ChangePage`, :class:`Watch` and its methods
``webhooks.py``          :class:`Webhook`, :class:`WebhookTest` and their methods
``policies.py``          :class:`Policy`, :class:`PolicyPreview` and their methods
``history.py``           The trash, versions and rollback: :class:`HistoryItem` and its methods
``erase.py``             :class:`Erased`, :class:`PendingErase` and their method
``status.py``            The health of the server and its nodes
``usage.py``             :class:`Usage`, :class:`UsageByUser` and their methods
``accounts.py``          Users, groups and keys: :class:`Account`, :class:`Key` and their methods
``sign_in.py``           Signing in: :class:`Login`, :class:`Invitation`, :class:`Session` and their methods
``grants.py``            :class:`Access`, :class:`Grant` and their methods
``moves.py``             :class:`Moved` and :class:`Reader`: the effects of a move on access
``shares.py``            The method that sets up a directory for a team
``arguments.py``         Validates paths, modes and times
``errors.py``            Exceptions: one class for each API error code
``downloads.py``         :class:`Download`: a seekable file that survives dropped connections
``local_files.py``       Saves and resumes downloads, and :func:`safe_local_join` for their paths
``resumed_uploads.py``   Uploads large files and resumes interrupted uploads
``piped_uploads.py``     Uploads non-seekable streams and resumes after a dropped connection
``bodies.py``            Request bodies, read in chunks
``connections.py``       The pool of keep-alive HTTP connections
``wire.py``              Serializes requests and parses responses
``retries.py``           The retry policy
``local_modes.py``        Which local modes make an entry private
``fsspec_adapter.py``    The fsspec file system for ``callfs://`` URLs
``fsspec_files.py``      The files that the fsspec file system opens
``daemon.py``            The client for a node's internal API, used by the node commands
=======================  ==================================================================
"""

# asyncio, and the creation of all dataclasses, would delay every command.
__lazy_modules__ = [
    "callfs.client.aio.client",
    "callfs.client.aio.locks",
    "callfs.client.aio.streams",
    "callfs.client.local_files",
    "callfs.client.moves",
    "callfs.client.values.accounts",
    "callfs.client.values.changes",
    "callfs.client.values.erase",
    "callfs.client.values.grants",
    "callfs.client.values.history",
    "callfs.client.values.links",
    "callfs.client.values.policies",
    "callfs.client.values.retention",
    "callfs.client.values.sign_in",
    "callfs.client.values.sync_state",
    "callfs.client.values.thumbnails",
    "callfs.client.values.tokens",
    "callfs.client.values.uploads",
    "callfs.client.values.usage",
    "callfs.client.values.webhooks",
]

from callfs.client.aio.client import AsyncClient
from callfs.client.aio.locks import AsyncLock
from callfs.client.aio.streams import AsyncDownload, AsyncWatch
from callfs.client.changes import Watch
from callfs.client.client import Client
from callfs.client.downloads import Download
from callfs.client.errors import (
    ApiError,
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    ChecksumMismatch,
    Conflict,
    ConnectionFailed,
    ConnectionTimedOut,
    ContentChanged,
    ContentDamaged,
    ContentLost,
    CursorExpired,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    HeadersTooLarge,
    InsufficientShards,
    InsufficientStorage,
    InternalError,
    InvalidLogin,
    InvalidPath,
    LinkExpired,
    LinkNotFound,
    LinkUsed,
    LockLost,
    MetadataUnavailable,
    MethodNotAllowed,
    NotADirectory,
    NotAFile,
    NotCallFS,
    NotFound,
    OutcomeUnknown,
    ParentNotADirectory,
    PayloadTooLarge,
    PeerUnavailable,
    PermissionDenied,
    PreconditionFailed,
    QuotaExceeded,
    RangeNotSatisfiable,
    RateLimited,
    RequestTimeout,
    ResourceLocked,
    ServiceUnavailable,
    ShardNotFound,
    TokenExpired,
    Unavailable,
    UnsupportedMediaType,
    UriTooLong,
)
from callfs.client.local_files import safe_local_join
from callfs.client.locks import Lock
from callfs.client.moves import Moved, Reader
from callfs.client.names import safe_join
from callfs.client.servers import connect
from callfs.client.values import Entry, Stored
from callfs.client.values.accounts import Account, Key, Me, NewUser, User
from callfs.client.values.changes import Change, ChangePage
from callfs.client.values.erase import Erased, PendingErase
from callfs.client.values.grants import Access, AccessKey, AccessLink, Grant, Owner, PrivateEntry, SharedDirectory
from callfs.client.values.history import (
    Device,
    DeviceActivity,
    HistoryItem,
    Loss,
    Purged,
    Restored,
    Rollback,
    RollbackStep,
    WayIn,
)
from callfs.client.values.links import Link, OwnLink
from callfs.client.values.policies import Policy, PolicyPreview, RecallBatch
from callfs.client.values.retention import Retention
from callfs.client.values.sign_in import Invitation, Login, Session
from callfs.client.values.sync_state import SyncState
from callfs.client.values.thumbnails import Thumbnail
from callfs.client.values.tokens import Token
from callfs.client.values.uploads import UnfinishedUpload
from callfs.client.values.usage import HistoryUsage, Usage, UsageByUser
from callfs.client.values.webhooks import SkippedMessage, Webhook, WebhookTest

__all__ = [
    "Access",
    "AccessKey",
    "AccessLink",
    "Account",
    "ApiError",
    "AsyncClient",
    "AsyncDownload",
    "AsyncLock",
    "AsyncWatch",
    "AuthenticationFailed",
    "BadRequest",
    "CallFSError",
    "Change",
    "ChangePage",
    "ChecksumMismatch",
    "Client",
    "Conflict",
    "ConnectionFailed",
    "ConnectionTimedOut",
    "ContentChanged",
    "ContentDamaged",
    "ContentLost",
    "CursorExpired",
    "Device",
    "DeviceActivity",
    "DirectoryNotEmpty",
    "Download",
    "Entry",
    "Erased",
    "FileAlreadyExists",
    "FileNotFound",
    "Grant",
    "HeadersTooLarge",
    "HistoryItem",
    "HistoryUsage",
    "InsufficientShards",
    "InsufficientStorage",
    "InternalError",
    "InvalidLogin",
    "InvalidPath",
    "Invitation",
    "Key",
    "Link",
    "LinkExpired",
    "LinkNotFound",
    "LinkUsed",
    "Lock",
    "LockLost",
    "Login",
    "Loss",
    "Me",
    "MetadataUnavailable",
    "MethodNotAllowed",
    "Moved",
    "NewUser",
    "NotADirectory",
    "NotAFile",
    "NotCallFS",
    "NotFound",
    "OutcomeUnknown",
    "OwnLink",
    "Owner",
    "ParentNotADirectory",
    "PayloadTooLarge",
    "PeerUnavailable",
    "PendingErase",
    "PermissionDenied",
    "Policy",
    "PolicyPreview",
    "PreconditionFailed",
    "PrivateEntry",
    "Purged",
    "QuotaExceeded",
    "RangeNotSatisfiable",
    "RateLimited",
    "Reader",
    "RecallBatch",
    "RequestTimeout",
    "ResourceLocked",
    "Restored",
    "Retention",
    "Rollback",
    "RollbackStep",
    "ServiceUnavailable",
    "Session",
    "ShardNotFound",
    "SharedDirectory",
    "SkippedMessage",
    "Stored",
    "SyncState",
    "Thumbnail",
    "Token",
    "TokenExpired",
    "Unavailable",
    "UnfinishedUpload",
    "UnsupportedMediaType",
    "UriTooLong",
    "Usage",
    "UsageByUser",
    "User",
    "Watch",
    "WayIn",
    "Webhook",
    "WebhookTest",
    "connect",
    "safe_join",
    "safe_local_join",
]
