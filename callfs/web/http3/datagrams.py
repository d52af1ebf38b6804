"""Sending many datagrams in one system call, if the kernel supports ``UDP_SEGMENT`` (Linux 4.18)."""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator, Sequence

Address = tuple[str, int]
Datagram = tuple[bytes, Address]

_UDP_SEGMENT = 103
_MAX_SEGMENTS = 64
_MAX_BATCH_BYTES = 65_000
_SIZE = struct.Struct("H")


def batches(datagrams: Sequence[Datagram]) -> Iterator[tuple[Address, list[bytes]]]:
    """Group datagrams that can be sent in one call: same address, and same size except for the last."""
    batch: list[bytes] = []
    destination: Address | None = None
    total = 0
    for data, address in datagrams:
        fits = (
            address == destination
            and len(batch) < _MAX_SEGMENTS
            and len(data) <= len(batch[0])
            and len(batch[-1]) == len(batch[0])
            and total + len(data) <= _MAX_BATCH_BYTES
        )
        if not fits:
            if destination is not None:
                yield destination, batch
            batch, destination, total = [], address, 0
        batch.append(data)
        total += len(data)
    if destination is not None:
        yield destination, batch


class DatagramSender:
    """
    A datagram sender. A datagram that the kernel rejects is dropped, like one lost in the network.

    :param udp: a non-blocking UDP socket.
    """

    def __init__(self, udp: socket.socket) -> None:
        self._socket = udp
        self._supports_segmentation = True

    def send(self, datagrams: Sequence[Datagram]) -> None:
        """Send the datagrams in order."""
        for address, batch in batches(datagrams):
            if len(batch) == 1 or not self._supports_segmentation or not self._send_batch(address, batch):
                for data in batch:
                    self._send_one(address, data)

    def _send_batch(self, address: Address, batch: list[bytes]) -> bool:
        try:
            self._socket.sendmsg(batch, [(socket.IPPROTO_UDP, _UDP_SEGMENT, _SIZE.pack(len(batch[0])))], 0, address)
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.EIO, errno.ENOPROTOOPT, errno.EOPNOTSUPP):
                # The kernel is too old, or the interface lacks checksum offload.
                self._supports_segmentation = False
                return False
        return True

    def _send_one(self, address: Address, data: bytes) -> None:
        try:
            self._socket.sendto(data, address)
        except OSError:
            return
