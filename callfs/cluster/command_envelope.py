"""
The envelope of a command in the log: a client session for exactly-once execution.

A client is one run of a process (thesis 6.3). It registers with a dedicated request, and the log index of that
request becomes its unique client ID. The client numbers its commands, and each command carries the lowest sequence
number that the client is still waiting for. A command may be proposed twice because a response or a leader was
lost. It still takes effect once and returns its first result, regardless of the order of arrival.

==============================================  ==================================================================
Request                                         Action of the state machine
==============================================  ==================================================================
has client ID 0                                 registers the entry's index as a client ID; the result is ``b""``
is from an unknown client                       rejects it (``SessionExpired``)
is below the client's highest ``lowest`` yet    rejects it
has a stored result                             returns that result again
any other                                       executes it and stores the result
==============================================  ==================================================================

Every request from a known client, even a rejected one, discards the client's results below ``lowest`` and sets its
last activity to the log time. The log time is the highest ``at`` so far, including this request's. A session
expires when its last activity is more than :data:`SESSION_TIMEOUT_MICROSECONDS` before the log time. A clock jump
can force clients to register again, but cannot make a command execute twice.
"""

from typing import Annotated

import msgspec

SESSION_TIMEOUT_MICROSECONDS = 3_600_000_000
"""The idle time after which a client's session expires. Its later requests are rejected."""

NONCE_BYTES = 16
"""
The length of the random nonce that a registration carries as its command, so that its sender can recognize it.
"""

Number = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class Request(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    A command with its envelope.

    :param client: the client ID, which is the log index of its registration. It is 0 in the registration itself.
    :param sequence: the per-client sequence number, starting at 1.
    :param lowest: the lowest sequence number that the client is still waiting for.
    :param at: a timestamp from the proposer's clock, in microseconds.
    :param command: the encoded command, which is opaque to this layer.
    """

    client: Number
    sequence: Number
    lowest: Number
    at: Number
    command: bytes


class MalformedRequest(Exception):
    """The data is not a valid request."""


_DECODER = msgspec.msgpack.Decoder(Request)
encode_request = msgspec.msgpack.Encoder().encode


def decode_request(data: bytes) -> Request:
    """
    Decode a request.

    :raises MalformedRequest: the data is not a valid request.
    """
    try:
        return _DECODER.decode(data)
    except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
        raise MalformedRequest("the data is not a valid request") from None
