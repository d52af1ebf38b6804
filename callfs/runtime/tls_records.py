"""
Encrypts and decrypts the records of a pyOpenSSL connection, with buffers that each thread reuses.

pyOpenSSL's methods allocate a buffer per call, copy their result twice, and report the end of the available data
with an exception. This module calls OpenSSL directly instead. It is the only one that uses pyOpenSSL's private
names, and it calls only functions that pyOpenSSL needs itself. ``tests/runtime/test_tls_records.py`` lists them.
"""

import mmap
import threading
from typing import Any

from OpenSSL import SSL
from OpenSSL._util import ffi, lib

_RECORD_BYTES = 16 * 1024

SLICE_BYTES = 17 * _RECORD_BYTES
"""
The maximum amount of data to encrypt before taking the output. OpenSSL's output buffer keeps its largest size until
the connection closes. A chunk of a response body fits together with its HTTP framing.
"""

BUFFER_BYTES = SLICE_BYTES + _RECORD_BYTES
"""The size of a thread's buffer, which has room for the records of a slice."""

_PARTIAL_WRITE = 1
"""``SSL_MODE_ENABLE_PARTIAL_WRITE``, which pyOpenSSL does not export."""


def encrypt_whole_buffers(context: SSL.Context) -> None:
    """Let each call to OpenSSL encrypt all its data. By pyOpenSSL's default, it encrypts only one record."""
    context.clear_mode(_PARTIAL_WRITE)


class _ThreadBuffer(threading.local):
    """A buffer for each thread, as a view for Python and a pointer for OpenSSL."""

    def __init__(self) -> None:
        view = memoryview(mmap.mmap(-1, BUFFER_BYTES, mmap.MAP_PRIVATE))
        self.view_and_pointer = view, ffi.from_buffer(view)


_buffer = _ThreadBuffer()


class RecordLayer:
    """
    The encryption of a TLS connection. Only one thread at a time may use it or the connection.

    :param connection: a connection without a socket.
    """

    def __init__(self, connection: SSL.Connection) -> None:
        self._connection: Any = connection  # owns the three handles
        self._ssl, self._input, self._output = connection._ssl, connection._into_ssl, connection._from_ssl

    def add_input(self, data: bytes) -> None:
        """Add data from the peer, which may end within a record."""
        if lib.BIO_write(self._input, data, len(data)) != len(data):
            raise MemoryError

    def decrypt(self, content: list[bytes]) -> None:
        """
        Append the content of all complete records to a list.

        :raises SSL.Error: the connection has ended. The list contains everything that preceded the end.
        """
        view, pointer = _buffer.view_and_pointer
        ssl, size = self._ssl, 0
        while (count := lib.SSL_read(ssl, pointer + size, _RECORD_BYTES)) > 0:
            size += count
            if size > SLICE_BYTES:
                content.append(view[:size].tobytes())
                size = 0
        if size:
            content.append(view[:size].tobytes())
        if lib.SSL_get_error(ssl, count) != lib.SSL_ERROR_WANT_READ:
            self._connection._raise_ssl_error(ssl, count)

    def encrypt(self, data: bytes | memoryview) -> int:
        """
        Add data to the output, and return the number of bytes taken; see :func:`encrypt_whole_buffers`.

        :param data: at least one byte.
        :raises SSL.Error: the connection has ended, or OpenSSL is waiting for the rest of a handshake message.
        """
        count: int = lib.SSL_write(self._ssl, ffi.from_buffer(data), len(data))
        if count <= 0:
            self._connection._raise_ssl_error(self._ssl, count)
        return count

    def take_output(self) -> memoryview:
        """
        Remove and return up to :data:`BUFFER_BYTES` of output.

        The result is valid only until this thread next uses any record layer.
        """
        view, pointer = _buffer.view_and_pointer
        count = lib.BIO_read(self._output, pointer, BUFFER_BYTES)
        return view[: count if count > 0 else 0]
