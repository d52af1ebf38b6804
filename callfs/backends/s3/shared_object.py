"""
A small object that several nodes replace, with a compare-and-set if the server has one.

Some servers, such as Ceph gateways, refuse every ``If-Match`` whose ETag has the quotes that HTTP requires. A
refusal therefore counts as a lost race only if the object has changed. Otherwise the next dialect is tried.
"""

import enum

from callfs.backends.s3.errors import S3Refusal
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.request import content_of


class _Dialect(enum.IntEnum):
    QUOTED = 0
    UNQUOTED = 1
    UNCONDITIONAL = 2


class SharedObject:
    """One object. The methods raise the errors of :class:`S3Objects`."""

    def __init__(self, objects: S3Objects, key: str) -> None:
        self._objects = objects
        self._key = key
        self._dialect = _Dialect.QUOTED
        """The dialect in which the server last accepted a replacement."""
        self._etag: str | None = None
        """The ETag at the last read, or ``None`` if the object was missing."""

    async def read(self) -> bytes | None:
        """Return the content, or ``None`` if the object does not exist."""
        data, self._etag = await self._fetch()
        return data

    async def write(self, data: bytes) -> None:
        """Create or replace the object, whatever it contains."""
        await self._put(data, _Dialect.UNCONDITIONAL)

    async def replace(self, data: bytes) -> bool:
        """Write the object, or return false if it has changed since :meth:`read`."""
        dialect = self._dialect
        while True:
            try:
                await self._put(data, dialect)
                break
            except S3Refusal as refusal:
                if dialect is _Dialect.UNCONDITIONAL:
                    raise
                if refusal.code in ("ConditionalRequestConflict", "NoSuchKey"):
                    return False
                if refusal.code == "NotImplemented":
                    dialect = _Dialect.UNCONDITIONAL
                elif refusal.status != 412:
                    raise
                elif (await self._fetch())[1] != self._etag:
                    return False
                else:
                    dialect = _Dialect(dialect + 1)
        if self._etag:  # a creation says nothing about If-Match
            self._dialect = dialect
        return True

    async def _fetch(self) -> tuple[bytes | None, str | None]:
        try:
            return await self._objects.read_with_etag(self._key)
        except S3Refusal as refusal:
            if refusal.is_missing:
                return None, None
            raise

    async def _put(self, data: bytes, dialect: _Dialect) -> None:
        etag = self._etag or ""
        await self._objects.put(
            self._key,
            content_of([data]),
            only_new=self._etag is None and dialect is not _Dialect.UNCONDITIONAL,
            etag={_Dialect.QUOTED: etag, _Dialect.UNQUOTED: etag.strip('"')}.get(dialect, ""),
            policy=self._objects.client.check_policy,
        )
