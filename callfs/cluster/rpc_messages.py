"""The RPC requests and responses between nodes, other than Raft's own messages."""

import msgspec

from callfs.raft.membership import Membership
from callfs.raft.messages import Count
from callfs.raft.types import SnapshotMeta

CHUNK_BYTES = 256 * 1024
"""The size of a snapshot chunk. A heartbeat on the same connection is delayed by at most one chunk."""

MIGRATION_PREFIX = b"\xc1"
"""The first byte of a request for :class:`callfs.cluster.interfaces.IMigration`. MessagePack never uses it."""


class _Value(msgspec.Struct, frozen=True, array_like=True):
    pass


class Forward(_Value, frozen=True, array_like=True, tag=1):
    """A request to the leader to propose these requests in order. It responds immediately with :class:`Places`."""

    requests: tuple[bytes, ...]


class Join(_Value, frozen=True, array_like=True, tag=2):
    """A request to the leader to add a node. The response is :class:`Changed` or :class:`NotChanged`."""

    node_id: str
    raft_address: str
    api_endpoint: str


class Remove(_Value, frozen=True, array_like=True, tag=3):
    """A request to the leader to remove a node. The response is :class:`Changed` or :class:`NotChanged`."""

    node_id: str


class Announce(_Value, frozen=True, array_like=True, tag=4):
    """The sender's current addresses. The response is :class:`Changed` or :class:`NotChanged`."""

    raft_address: str
    api_endpoint: str


class Transfer(_Value, frozen=True, array_like=True, tag=5):
    """A request to the leader to transfer leadership. The response is :class:`Changed` or :class:`NotChanged`."""

    node_id: str


class Offer(_Value, frozen=True, array_like=True, tag=6):
    """An offer to send a snapshot. The response is :class:`SnapshotPosition`."""

    meta: SnapshotMeta
    size: Count
    sha256: bytes


class Chunk(_Value, frozen=True, array_like=True, tag=7):
    """A chunk of the snapshot that has the given digest. The response is :class:`SnapshotPosition`."""

    sha256: bytes
    offset: Count
    data: bytes
    checksum: bytes


class Install(_Value, frozen=True, array_like=True, tag=8):
    """
    A request to install the snapshot. The response is :class:`SnapshotPosition`, with ``finished`` set on success.
    """

    sha256: bytes


class PeerMoved(_Value, frozen=True, array_like=True, tag=9):
    """
    A report that the sender reaches a member at a different address than the membership records.

    The response is :class:`Changed`.
    """

    node_id: str
    raft_address: str


RpcRequest = Forward | Join | Remove | Announce | Transfer | Offer | Chunk | Install | PeerMoved


class LogPosition(_Value, frozen=True, array_like=True, tag=1, gc=False):
    """The position of a request in the log."""

    term: Count
    index: Count


class Refused(_Value, frozen=True, array_like=True, tag=2, gc=False):
    """
    The reason a request was not appended to the log.

    It is the name of a ``callfs.raft.errors.Refusal``, or ``MALFORMED``.
    """

    reason: str


class Places(_Value, frozen=True, array_like=True, tag=1):
    """The outcome of each forwarded request."""

    outcomes: tuple[LogPosition | Refused, ...]


class Changed(_Value, frozen=True, array_like=True, tag=2):
    """A confirmation that a change was made or was already in effect, with the current membership."""

    membership: Membership


class NotChanged(_Value, frozen=True, array_like=True, tag=3):
    """A refusal of a change. ``reason`` is a code, and ``message`` is intended for the operator."""

    reason: str
    message: str


class SnapshotPosition(_Value, frozen=True, array_like=True, tag=4):
    """
    The receiver's progress in a snapshot transfer.

    :param offset: the offset of the next chunk that it needs.
    :param finished: whether the transfer is over, because the snapshot is installed or no longer needed.
    """

    offset: Count
    finished: bool


RpcResponse = Places | Changed | NotChanged | SnapshotPosition

encode = msgspec.msgpack.Encoder().encode
_REQUESTS: msgspec.msgpack.Decoder[RpcRequest] = msgspec.msgpack.Decoder(RpcRequest)
_RESPONSES: msgspec.msgpack.Decoder[RpcResponse] = msgspec.msgpack.Decoder(RpcResponse)


class MalformedRpc(Exception):
    """The data is not a valid RPC request or response."""


def decode_rpc_request(data: bytes) -> RpcRequest:
    """
    Decode a request.

    :raises MalformedRpc: the data is not a valid request.
    """
    try:
        return _REQUESTS.decode(data)
    except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
        raise MalformedRpc("malformed RPC request") from None


def decode_rpc_response(data: bytes) -> RpcResponse:
    """
    Decode a response.

    :raises MalformedRpc: the data is not a valid response.
    """
    try:
        return _RESPONSES.decode(data)
    except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
        raise MalformedRpc("malformed RPC response") from None
