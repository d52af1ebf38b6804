"""Flow control between two QUIC connections in memory."""

import ssl

import pytest
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import StreamDataReceived

from callfs.runtime.certificates import generate_key, self_signed_certificate
from callfs.web.server.http3.quic import CONNECTION_WINDOW_BYTES, INITIAL_WINDOW_BYTES, ServerQuicConnection

ADDRESS = ("127.0.0.1", 443)


class Upload:
    """A large request to a server whose route consumes nothing by itself."""

    def __init__(self):
        key, self.now, self.received = generate_key(), 0.0, 0
        self.client = QuicConnection(configuration=QuicConfiguration(verify_mode=ssl.CERT_NONE))
        configuration = QuicConfiguration(
            is_client=False,
            certificate=self_signed_certificate(key, ["localhost"], 1),
            private_key=key,
            max_data=CONNECTION_WINDOW_BYTES,
            max_stream_data=INITIAL_WINDOW_BYTES,
        )
        first_id = self.client.original_destination_connection_id
        self.server = ServerQuicConnection(
            1, configuration=configuration, original_destination_connection_id=first_id
        )
        self.client.connect(ADDRESS, self.now)
        self.run()
        self.client.send_stream_data(0, bytes(8 * INITIAL_WINDOW_BYTES))

    def run(self):
        """Exchange datagrams for a simulated second, and return the number of bytes that have arrived in all."""
        for _ in range(100):
            self.now += 0.01
            for source, target in ((self.client, self.server), (self.server, self.client)):
                for data, _ in source.datagrams_to_send(self.now):
                    target.receive_datagram(data, ADDRESS, self.now)
                while event := self.server.next_event():
                    if isinstance(event, StreamDataReceived):
                        self.received += len(event.data)
                        self.server.hold(0, len(event.data))
        return self.received


@pytest.mark.parametrize(("method", "windows", "expected"), [("release", 1, 2), ("enlarge_window", 4, 4)])
def test_a_blocked_client_gets_new_credit(method, windows, expected):
    upload = Upload()
    assert upload.run() == INITIAL_WINDOW_BYTES
    getattr(upload.server, method)(0, windows * INITIAL_WINDOW_BYTES)
    assert upload.run() == expected * INITIAL_WINDOW_BYTES
