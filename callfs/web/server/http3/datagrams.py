"""
Receiving datagrams, and replying from the address that they were sent to.

On a wildcard address the kernel would choose the source of a reply by its routing table, and the client would
discard a reply from another address. Many datagrams are sent in one system call if the kernel supports
``UDP_SEGMENT`` (Linux 4.18).
"""

import errno
import socket
import struct
from collections.abc import Iterator, Sequence

ControlMessages = tuple[tuple[int, int, bytes], ...]
Address = tuple[str, int, ControlMessages]
"""A network path: the peer's host and port, and the control messages that select the local address."""
Datagram = tuple[bytes, Address]

_UDP_SEGMENT = 103
_CONTROL_BYTES = 128
_MAX_DATAGRAM_BYTES = 8192
_MAX_BYTES_PER_ITERATION = 256 * 1024
_MIN_CHARGED_BYTES = 256
_MAX_SEGMENTS = 64
_MAX_BATCH_BYTES = 65_000
_SIZE = struct.Struct("H")


def report_local_addresses(udp: socket.socket) -> None:
    """Make the kernel report the destination of each datagram. The IPv6 option covers mapped IPv4 addresses."""
    if udp.family == socket.AF_INET6:
        udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)


def receive(udp: socket.socket) -> Iterator[Datagram]:
    """Yield the queued datagrams of a non-blocking socket, up to a limit that lets other work run."""
    received = 0
    while received < _MAX_BYTES_PER_ITERATION:
        try:
            data, control, _, peer = udp.recvmsg(_MAX_DATAGRAM_BYTES, _CONTROL_BYTES)
        except OSError:
            return
        received += max(len(data), _MIN_CHARGED_BYTES)
        yield data, (peer[0], peer[1], _reply_control(control))


def _reply_control(received: Sequence[tuple[int, int, bytes]]) -> ControlMessages:
    """Return the control message for replies. It omits the interface, which the routing table should choose."""
    for level, kind, info in received:
        if (level, kind) == (socket.IPPROTO_IP, socket.IP_PKTINFO):
            # struct in_pktinfo: interface, local address, destination in the header.
            return ((level, kind, bytes(4) + info[4:8] + bytes(4)),)
        if (level, kind) == (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO):
            # struct in6_pktinfo: local address, interface. A link-local address needs its interface.
            return ((level, kind, info if info.startswith(b"\xfe\x80") else info[:16] + bytes(4)),)
    return ()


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
        segment_size = (socket.IPPROTO_UDP, _UDP_SEGMENT, _SIZE.pack(len(batch[0])))
        try:
            self._socket.sendmsg(batch, (segment_size, *address[2]), 0, address[:2])
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.EIO, errno.ENOPROTOOPT, errno.EOPNOTSUPP):
                # The kernel is too old, or the interface lacks checksum offload.
                self._supports_segmentation = False
                return False
        return True

    def _send_one(self, address: Address, data: bytes) -> None:
        try:
            self._socket.sendmsg((data,), address[2], 0, address[:2])
        except OSError:
            return
