"""Shard downloads, ``/v1/shards/{path}/{index}``, and the shard manifests of erasure-coded files."""

import msgspec
from klein import Klein

from callfs.errors import BadRequest, NotAFile, ShardNotFound
from callfs.fs.filesystem import Filesystem
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import DEFAULT_CONTENT_TYPE, ByteRange, ErasurePlacement, Inode, LocalPlacement
from callfs.runtime.transfer_memory import READER_BYTES, TRANSFER_BYTES
from callfs.storage.erasure.stripes import Stripes
from callfs.web import response_headers
from callfs.web.messages import BlobBody, Policy, Request, Response
from callfs.web.parameters import parse_integer_or_none
from callfs.web.rest.files import download
from callfs.web.routing import Operation, route
from callfs.web.schemas import BYTES
from callfs.web.semantics import conditional, ranges
from callfs.web.semantics.digests import repr_digest
from callfs.web.semantics.representation import erasure_tolerance, sha256_field, shard_location, validators

CODEC = "zfec"


class Profile(msgspec.Struct, frozen=True):
    """The erasure coding parameters of a file. Sizes are in bytes."""

    data_shards: int
    parity_shards: int
    shard_size: int
    chunk_size: int


class ShardEntry(msgspec.Struct, frozen=True):
    """
    One shard in a manifest.

    :param endpoint: the URL that serves the shard.
    :param checksum: the hex-encoded SHA-256 of the shard.
    """

    index: int
    endpoint: str
    instance_id: str
    size: int
    checksum: str


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The information a client needs to fetch a file's shards and rebuild it. Only intact shards are listed."""

    path: str
    original_size: int
    erasure_profile: Profile
    codec: str
    sha256: str | msgspec.UnsetType = msgspec.UNSET
    tolerance: int | None
    shards: list[ShardEntry]


def build_manifest(inode: Inode, base_url: str, instance_id: str) -> Manifest:
    """
    Build the shard manifest of a file.

    :param base_url: the base URL of the API as clients see it.
    :param instance_id: the ID of this node, reported for shards that are not on any node's local disk.
    :raises NotAFile: the inode is a directory.
    :raises BadRequest: the file is not erasure-coded.
    """
    if inode.blob is None:
        raise NotAFile("a directory has no shard manifest")
    blob, placement = inode.blob, inode.blob.placement
    if not isinstance(placement, ErasurePlacement):
        raise BadRequest("the file isn't erasure-coded: it has no shard manifest")
    shard_size, damaged = Stripes(placement, blob.size).shard_size, damaged_ids(inode)
    return Manifest(
        path=inode.path,
        original_size=blob.size,
        erasure_profile=Profile(placement.data_shards, placement.parity_shards, shard_size, placement.chunk_size),
        codec=CODEC,
        sha256=sha256_field(inode),
        tolerance=erasure_tolerance(inode),
        shards=[
            ShardEntry(
                index=shard.index,
                endpoint=base_url.rstrip("/") + shard_location(inode.path, shard.index),
                instance_id=place.instance_id
                if isinstance(place := shard.placement, LocalPlacement)
                else instance_id,
                size=shard.size,
                checksum=shard.sha256.hex(),
            )
            for shard in blob.shards
            if shard.id not in damaged
        ],
    )


class ShardResource:
    """The route that reads individual shards of erasure-coded files, wherever they are stored."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._filesystem = filesystem

    @route(router, "/v1/shards/{path}/{index}", methods=("GET", "HEAD"))
    @Operation(
        "readShard",
        "files",
        {200: "The shard.", **download.READ_RESULTS},
        head="headShard",
        errors=(400, 404, 412, 416),
        captures={"index": "The index of the shard."},
        headers=download.READ_HEADERS,
        returns=BYTES,
        sends=response_headers.CONTENT,
    )
    async def read(self, request: Request) -> Response:
        """
        Read one shard of an erasure-coded file.

        A shard has the entity tag of its file. Use If-Match to avoid mixing shards of two versions.
        """
        index = parse_integer_or_none(request.captured["index"])
        if index is None:
            raise BadRequest("the path of a shard must end with its integer index")
        inode = await self._filesystem.session(request.principal).stat(request.path)
        shard = next((each for each in inode.blob.shards if each.index == index), None) if inode.blob else None
        if shard is None:
            raise ShardNotFound("the file has no shard with this index")
        if (response := download.not_modified_response(request, inode, derived=True)) is not None:
            return response
        headers = {
            "Content-Type": DEFAULT_CONTENT_TYPE,
            "Accept-Ranges": "bytes",
            "Repr-Digest": repr_digest(shard.sha256),
            **validators(inode),
            **download.derived_headers(inode),
        }
        if request.method == "HEAD":
            return Response(headers=headers, content_length=shard.size, policy=Policy.STORED)
        use_range = conditional.range_applies(request.headers, inode.etag, conditional.identifying_date(inode))
        parts = ranges.select(request.header("range"), shard.size) if use_range else None
        is_large = download.selects_large_body(request, inode, shard.size)
        if is_large and (check_credentials := await request.reserve_memory(TRANSFER_BYTES + READER_BYTES)):
            await check_credentials()
            return await self.read(request)  # the file may have changed during the wait
        reader = await self._filesystem.open_shard(inode, shard)
        if parts is not None:
            return download.partial_response(reader, headers, parts, shard.size, f"callfs-{request.request_id}")
        body = BlobBody(reader, (ByteRange(0, shard.size),) if shard.size else ())
        return Response(headers=headers, body=body, policy=Policy.STORED)
