"""Large downloads over TLS, which a thread sends while the connection can receive anything."""

import errno
import os
import socket
import struct
import threading

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from OpenSSL import SSL
from zope.interface import implementer

from callfs.backends.interfaces import IVerifyingReader
from callfs.backends.sidecars import CHUNK_BYTES, Checksums, ChunkHasher
from callfs.model import ByteRange
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.tcp import buffered_bytes
from callfs.runtime.tls_records import RecordLayer
from callfs.runtime.transfer_memory import MIN_BUFFER_BYTES
from callfs.web.messages import BlobBody, Response
from callfs.web.server.http import sendfile, tls_file
from tests.support.descriptors import open_descriptors
from tests.support.site import SWIFT, FileReader, SiteCase
from tests.web.server.http.test_tls import read_to_end, request_head

MIB = 1024 * 1024
CONTENT = os.urandom(MIB + 1) * 12
GET, LAST_GET = request_head("GET"), request_head("GET", "Connection: close")
HANDSHAKE, DATA, ALERT = 22, 23, 21
KEY_UPDATE = b"\x18\x00\x00\x01\x01"
"""A KeyUpdate message that asks the peer to update its key too."""


class Gate:
    """The checksums of the content. They stop their thread in the second chunk, as a slow disk does."""

    def __init__(self):
        hasher = ChunkHasher()
        hasher.update(CONTENT)
        self._checksums = Checksums(len(CONTENT), hasher.digest())
        self.covering = self._checksums.covering
        self.reached, self.opened = threading.Event(), threading.Event()

    def intact_bytes(self, start, data):
        if start == CHUNK_BYTES:
            self.reached.set()
            assert self.opened.wait(30)
        return self._checksums.intact_bytes(start, data)


@implementer(IVerifyingReader)
class Reader(FileReader):
    """A file whose ordinary reads come from an intact copy. It records their offsets."""

    def __init__(self, checksums, stored, offsets):
        super().__init__(stored, size=len(CONTENT))
        self.checksums, self._offsets = checksums, offsets

    @returns_deferred
    async def read(self, offset, length):
        self._offsets.append(offset)
        return CONTENT[offset : offset + length]


class Client:
    """A TLS 1.3 client that writes its own records, because no library for Python can send a KeyUpdate."""

    def __init__(self, address):
        secrets = {}
        context = SSL.Context(SSL.TLS_CLIENT_METHOD)
        context.set_keylog_callback(lambda _, line: secrets.update([line.split()[::2]]))
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 30, 0))
        self.socket.connect(address)
        self.tls = SSL.Connection(context, self.socket)
        self.tls.set_connect_state()
        self.tls.do_handshake()
        self._secret, self._sequence = bytes.fromhex(secrets[b"CLIENT_TRAFFIC_SECRET_0"].decode()), 0

    def _expand(self, label, length):
        info = struct.pack(">HB", length, 6 + len(label)) + b"tls13 " + label + b"\x00"
        return HKDFExpand(SHA256(), length, info).derive(self._secret)

    def send(self, data, kind=DATA):
        header = b"\x17\x03\x03" + struct.pack(">H", len(data) + 17)
        nonce = (int.from_bytes(self._expand(b"iv", 12)) ^ self._sequence).to_bytes(12)
        self._sequence += 1
        self.socket.sendall(header + AESGCM(self._expand(b"key", 16)).encrypt(nonce, data + bytes([kind]), header))

    def update_key(self):
        self.send(KEY_UPDATE, HANDSHAKE)
        self._secret, self._sequence = self._expand(b"traffic upd", 32), 0

    def reset(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()


class TLSFileTests(SiteCase):
    async def begin(self, request=GET, *, stored=CONTENT, parts=None, settings=None, is_gated=False):
        """Serve the content, and request it. With a gate, return when the job has stopped at it."""

        async def route(_request):
            reader = Reader(self.gate, stored, self.ordinary_reads)
            return Response(body=BlobBody(reader, parts) if parts else reader.whole())

        self.gate, self.ordinary_reads = Gate(), []
        self.addCleanup(self.gate.opened.set)
        if not is_gated:
            self.gate.opened.set()
        await self.serve(route, settings, secure=True)
        await self.moment()  # a reactor that runs has descriptors of its own
        self.descriptors = open_descriptors()
        self.client = await self.in_thread(lambda: Client(self.address))
        self.addCleanup(self.client.socket.close)
        self.client.send(request)
        if is_gated:
            await self.until(self.gate.reached.is_set)
            self.forbid_the_record_layer()

    def forbid_the_record_layer(self):
        """Fail the test if the record layer is used while the job stands at the gate."""

        def guarded(method):
            def call(*arguments):
                if not self.gate.opened.is_set():
                    uses.append(method.__name__)
                return method(*arguments)

            return call

        def check():
            assert uses == []

        uses = []
        for name in ("add_input", "decrypt", "encrypt", "take_output"):
            self.patch(RecordLayer, name, guarded(getattr(RecordLayer, name)))
        self.addCleanup(check)

    async def until(self, condition):
        while not condition():
            await self.moment()

    @property
    def layer(self):
        (connection,) = self.site._open
        return connection._layer

    async def finish(self):
        """Open the gate, and read to the end. Return the bodies, and whether they ended with close_notify."""
        self.gate.opened.set()
        # A full socket ends the job, so postponed input is handled in the middle of the body.
        await self.until(lambda: not self.pool.working)
        data, is_clean = await self.in_thread(lambda: read_to_end(self.client.tls))
        self.client.socket.close()
        await self.check_released()
        return [each.partition(b"\r\n\r\n")[2] for each in data.split(b"HTTP/1.1 200 OK")[1:]], is_clean

    async def check_released(self):
        await self.settled()
        await self.until(lambda: self.ended() and not self.pool.working)
        assert open_descriptors() <= self.descriptors
        assert self.faults() == []

    async def check_complete(self, count=1):
        bodies, is_clean = await self.finish()
        assert ([body == CONTENT for body in bodies], is_clean) == ([True] * count, True)
        assert [(each["bytes_out"], each["aborted"]) for each in self.ended()] == [(len(CONTENT), False)] * count

    async def check_aborted(self):
        (body,), is_clean = await self.finish()
        assert (CONTENT.startswith(body), is_clean) == (True, False)
        (event,) = self.ended()
        assert event["aborted"]
        assert len(body) <= event["bytes_out"] < len(CONTENT)

    async def test_ranges_alternate_with_the_output_of_the_reactor(self):
        parts = (b"head", ByteRange(5, 3 * MIB + 7), ByteRange(MIB - 1, 9 * MIB), b"x", ByteRange(7, 9), b"tail")
        await self.begin(LAST_GET, parts=parts)
        expected = b"".join(each if isinstance(each, bytes) else CONTENT[each.start : each.end] for each in parts)
        (body,), is_clean = await self.finish()
        assert (body == expected, is_clean, self.ordinary_reads) == (True, True, [7])
        assert self.ended()[0]["bytes_out"] == len(expected)

    async def test_another_copy_continues_at_a_damaged_chunk(self):
        stored = bytearray(CONTENT)
        stored[5 * MIB + CHUNK_BYTES - 1] ^= 1
        await self.begin(LAST_GET, stored=stored)
        await self.check_complete()
        assert self.ordinary_reads[0] == 5 * MIB

    async def test_damage_before_the_range_in_its_first_chunk_is_detected(self):
        await self.begin(LAST_GET, stored=bytes([CONTENT[0] ^ 1]) + CONTENT[1:], parts=(ByteRange(9, 3 * MIB),))
        await self.finish()
        assert self.ordinary_reads[0] == 9

    async def test_another_copy_continues_where_the_file_ends(self):
        await self.begin(LAST_GET, stored=CONTENT[: 3 * MIB + 5])
        await self.check_complete()
        assert self.ordinary_reads[0] == 3 * MIB

    async def test_another_copy_continues_after_a_read_error(self):
        def fail(*_):
            raise OSError(errno.EIO, "Input/output error")

        self.patch(sendfile, "_read_into_buffer", fail)
        await self.begin(LAST_GET)
        await self.check_complete()

    async def test_the_reactor_sends_if_descriptors_have_run_out(self):
        def fail(_):
            raise OSError(errno.EMFILE, "Too many open files")

        self.patch(tls_file, "DuplicatedFds", fail)
        await self.begin(LAST_GET)
        await self.check_complete()

    async def test_a_paused_download_has_no_thread_and_keeps_one_write(self):
        await self.begin(LAST_GET[:-1])
        self.site._context.memory.limit_bytes = 16 * MIN_BUFFER_BYTES
        self.client.send(LAST_GET[-1:])
        await self.until(lambda: self.layer.transport.producerPaused and not self.pool.working)
        assert 0 < buffered_bytes(self.layer.transport) < MIN_BUFFER_BYTES + 100
        await self.check_complete()
        assert self.ordinary_reads == []

    async def test_the_write_timeout_ends_a_paused_download(self):
        await self.begin(settings=SWIFT)
        await self.settled()
        await self.check_aborted()

    async def test_a_key_update_and_a_request_wait_for_the_job(self):
        await self.begin(is_gated=True)
        self.client.update_key()
        self.client.send(LAST_GET)
        await self.until(lambda: self.layer._postponed)
        await self.check_complete(2)
        assert self.ordinary_reads == []

    async def test_a_key_update_during_a_pause(self):
        await self.begin()
        await self.until(lambda: self.layer.transport.producerPaused)
        self.client.update_key()
        self.client.send(LAST_GET)
        await self.check_complete(2)

    async def test_half_of_a_key_update_aborts(self):
        await self.begin(is_gated=True)
        self.client.send(KEY_UPDATE[:4], HANDSHAKE)
        await self.until(lambda: self.layer._postponed)
        await self.check_aborted()

    async def test_a_corrupt_record_aborts(self):
        await self.begin(is_gated=True)
        self.client.socket.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
        await self.until(lambda: self.layer._postponed)
        await self.check_aborted()

    async def test_a_half_close_follows_the_request_before_it(self):
        await self.begin(is_gated=True)
        self.client.send(GET)
        self.client.socket.shutdown(socket.SHUT_WR)
        await self.until(lambda: len(self.layer._postponed) == 2)
        await self.check_complete(2)

    async def test_close_notify_does_not_end_the_response(self):
        await self.begin(is_gated=True)
        self.client.send(b"\x01\x00", ALERT)
        await self.until(lambda: self.layer._postponed)
        await self.check_complete()

    async def test_reading_stops_during_a_job_if_input_piles_up(self):
        await self.begin(is_gated=True)
        for _ in range(3):
            self.client.send(b"\r\n" * 4096)
        await self.until(lambda: self.layer.transport not in self.reactor.getReaders())
        self.client.send(LAST_GET)
        await self.check_complete(2)

    async def test_a_client_that_leaves_is_noticed_during_a_job(self):
        await self.begin(is_gated=True)
        self.client.reset()
        await self.until(self.ended)
        assert [(each["bytes_out"], each["aborted"]) for each in self.ended()] == [(CHUNK_BYTES, True)]
        self.gate.opened.set()
        await self.check_released()

    async def test_a_job_sends_nothing_after_a_forced_shutdown(self):
        await self.begin(is_gated=True)
        await self.site.stop(0)
        await self.until(self.ended)
        await self.check_aborted()
        assert self.ended()[0]["bytes_out"] == CHUNK_BYTES

    async def test_an_orderly_close_waits_for_the_job(self):
        await self.begin(is_gated=True)
        self.layer.write(b"last")
        self.layer.loseConnection()
        self.gate.opened.set()
        data, is_clean = await self.in_thread(lambda: read_to_end(self.client.tls))
        body = data.partition(b"\r\n\r\n")[2]
        assert (CONTENT.startswith(body[:-4]), body[-4:], is_clean) == (True, b"last", True)
