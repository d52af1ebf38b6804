"""
Immutable value types shared by all modules: inodes, blobs, placements, links and principals.

A *timestamp* is a plain ``int`` that counts microseconds since 1970-01-01T00:00:00Z. Its name ends in ``_at`` or is
one of the POSIX names ``mtime`` and ``ctime``. Sizes are in bytes.

An inode's ID survives renames, and its generation increases with every change. A file's content ID is its ETag. The
primary copy, each replica and each shard are separate blobs with their own IDs, and relocation gives a file new
blobs.
"""

import enum
from typing import Literal, assert_never

import msgspec

from callfs.ids import key_number
from callfs.tokens import TokenLimits

ROOT_USER = "root"
INTERNAL_USER = "internal-proxy"

DEFAULT_CONTENT_TYPE = "application/octet-stream"
FILE_MODE = 0o644
DIRECTORY_MODE = 0o755


class InodeType(enum.Enum):
    """The type of an inode."""

    FILE = "file"
    DIRECTORY = "directory"


class LocalPlacement(msgspec.Struct, frozen=True, tag="localfs", tag_field="kind"):
    """Placement on the local disk of one node."""

    instance_id: str


class S3Placement(msgspec.Struct, frozen=True, tag="s3", tag_field="kind"):
    """Placement in the S3 bucket that all nodes share."""


class InlinePlacement(msgspec.Struct, frozen=True, tag="inline", tag_field="kind"):
    """Placement in the metadata store itself, used for the content of small files."""


DEFAULT_CHUNK_BYTES = 256 * 1024
MAX_STRIPE_BYTES = 4 * 1024 * 1024
_CHUNK_STEP_BYTES = 4096


class ErasurePlacement(msgspec.Struct, frozen=True, tag="erasure", tag_field="kind"):
    """
    Placement as erasure-coded shards, each of which is a blob with its own placement.

    :param data_shards: the number of shards that hold the content itself. Any set of this many shards is enough to
        reconstruct the content.
    :param parity_shards: the number of additional parity shards.
    :param chunk_size: the bytes per shard in every stripe except the last.
    """

    data_shards: int
    parity_shards: int
    chunk_size: int

    @classmethod
    def fitting(
        cls, data_shards: int, parity_shards: int, chunk_size: int = DEFAULT_CHUNK_BYTES
    ) -> ErasurePlacement:
        """Return the placement for new content. The chunk size is reduced if a stripe would be too large."""
        steps = min(chunk_size, MAX_STRIPE_BYTES // data_shards) // _CHUNK_STEP_BYTES
        return cls(data_shards, parity_shards, max(steps, 1) * _CHUNK_STEP_BYTES)

    @property
    def max_size(self) -> int:
        """The maximum content size in bytes, which the length of the chunk checksums limits."""
        return MAX_CHECKSUM_BYTES // (CHECKSUM_BYTES * self.total_shards) * self.data_shards * self.chunk_size

    @property
    def total_shards(self) -> int:
        """The number of shards when none is lost."""
        return self.data_shards + self.parity_shards

    def checksum_bytes(self, size: int) -> int:
        """
        Return the total length of the chunk checksums for ``size`` bytes, at :data:`CHECKSUM_BYTES` per chunk.
        """
        stripes = -(-size // (self.data_shards * self.chunk_size))
        return CHECKSUM_BYTES * self.total_shards * stripes


MAX_SHARDS = 256
"""Maximum number of data and parity shards per file. The erasure code does not support more."""
CHECKSUM_BYTES = 4
MAX_CHECKSUM_BYTES = 512 * 1024
"""Maximum total length of the chunk checksums of one file."""

BlobPlacement = LocalPlacement | S3Placement
"""The possible placements of a single blob."""
Placement = LocalPlacement | S3Placement | InlinePlacement | ErasurePlacement

INLINE = InlinePlacement()
MAX_INLINE_BYTES = 64 * 1024
"""Maximum size of inline content."""


class Shard(msgspec.Struct, frozen=True):
    """
    One shard of erasure-coded content, stored as a separate blob.

    :param index: the position of the shard. Data shards are numbered from 0 and parity shards follow them.
    :param size: the size of the shard in bytes.
    :param sha256: the digest of the shard, 32 bytes.
    """

    index: int
    id: str
    size: int
    sha256: bytes
    placement: BlobPlacement


def encrypted_size(size: int) -> int:
    """Return the size of encrypted content, with its header and a tag for each full chunk and the final one."""
    return 56 + size + 16 * (size // 16384 + 1)


class BlobRef(msgspec.Struct, omit_defaults=True, frozen=True):
    """
    A reference to immutable content and its location.

    :param id: 26 characters, see ``callfs.ids``. It identifies one copy in one location and is never reused. For
        erasure-coded content it identifies the encoding as a whole, and no blob is stored under it.
    :param size: the size of the content in bytes.
    :param sha256: the digest of the content, 32 bytes. It may be a CRC digest instead of a SHA-256, so verify blobs
        with :func:`callfs.backends.crc_hasher.hasher_for`, and publish only
        :func:`callfs.metadata.file_digests.known_sha256`.
    :param placement: the location of the primary copy.
    :param replicas: additional copies. Each has its own ID and no replicas.
    :param shards: the existing shards of erasure-coded content, ordered by index.
    """

    id: str
    size: int
    sha256: bytes
    placement: Placement
    replicas: tuple[BlobRef, ...] = ()
    shards: tuple[Shard, ...] = ()

    def copies(self) -> tuple[BlobRef, ...]:
        """Return the complete copies: this blob and its replicas. Erasure-coded content has none."""
        return () if isinstance(self.placement, ErasurePlacement) else (self, *self.replicas)

    def stored_blobs(self) -> tuple[BlobRef, ...]:
        """
        Return a reference to each blob that a backend stores for this content.

        These blobs must be deleted when the content is. Inline content is not included, because it is deleted with
        its inode.
        """
        match self.placement:
            case LocalPlacement() | S3Placement():
                if not self.replicas:
                    return (self,)
                return (BlobRef(self.id, self.size, self.sha256, self.placement), *self.replicas)
            case InlinePlacement():
                return ()
            case ErasurePlacement():
                return tuple(BlobRef(each.id, each.size, each.sha256, each.placement) for each in self.shards)
            case _:
                assert_never(self.placement)

    def ids(self) -> tuple[str, ...]:
        """Return this blob's ID, then those of its replicas or shards. Any relocation changes the result."""
        return (self.id, *(replica.id for replica in self.replicas), *(shard.id for shard in self.shards))

    def is_encrypted(self) -> bool:
        """Return whether the inline content, or every copy or shard, is encrypted."""
        ids = self.ids()
        return all(map(key_number, ids[1:] if self.shards else ids))  # an erasure coding's ID has no key number

    @property
    def metadata_bytes(self) -> int | None:
        """
        The number of bytes that the metadata store holds under this ID, or ``None`` if it holds none.

        The store holds the content of inline files and the chunk checksums of erasure-coded files.
        """
        if isinstance(self.placement, InlinePlacement):
            return encrypted_size(self.size) if key_number(self.id) else self.size
        return self.placement.checksum_bytes(self.size) if isinstance(self.placement, ErasurePlacement) else None


class Inode(msgspec.Struct, frozen=True, kw_only=True):
    """
    A file or a directory.

    :param id: 32 hex digits. Renames preserve it.
    :param path: the canonical, unique path.
    :param parent_id: the inode ID of the parent directory. The root is its own parent.
    :param generation: a counter that is incremented by every change to this inode.
    :param content_id: the ETag of a file. It changes with the content and is preserved by renames, moves and
        relocation.
    :param blob: the content of a file.
    :param headers: additional headers stored with a file, keyed by lowercase name, or ``None`` if there are none.
        WebDAV properties and system attributes of both files and directories are also stored here.
    """

    id: str
    path: str
    parent_id: str
    type: InodeType
    mode: int
    owner: str
    mtime: int
    ctime: int
    created_at: int
    generation: int = 1
    content_type: str | None = None
    content_id: str | None = None
    blob: BlobRef | None = None
    headers: dict[str, str] | None = None

    @property
    def is_directory(self) -> bool:
        """Whether this is a directory."""
        return self.type is InodeType.DIRECTORY

    @property
    def size(self) -> int:
        """The size of the content in bytes, or 0 for a directory."""
        return 0 if self.blob is None else self.blob.size

    @property
    def etag(self) -> str | None:
        """The strong entity tag, including its quotes, or ``None`` for a directory."""
        return None if self.content_id is None else f'"{self.content_id}"'


ROOT_INODE_ID = "0" * 32
REMOVED_INODE_ID = "f" * 32
"""ID of the directory in which stores keep removed trees until they are purged. No path resolves to it."""
HISTORY_ID = "f" * 31 + "e"
FIRM_ID = "f" * 31 + "d"
"""IDs of the hidden directories for ordinary and firm history; see :mod:`callfs.metadata.history.items`."""
ROOT_INODE = Inode(
    id=ROOT_INODE_ID,
    path="/",
    parent_id=ROOT_INODE_ID,
    type=InodeType.DIRECTORY,
    mode=DIRECTORY_MODE,
    owner=ROOT_USER,
    mtime=0,
    ctime=0,
    created_at=0,
)


class Level(enum.IntEnum):
    """A permission level. Each includes the previous ones. The numbers are stored."""

    NONE = 0
    READ = 1
    APPEND = 2
    WRITE = 3
    MANAGE = 4

    @property
    def label(self) -> str:
        """The name in the API and on the command line."""
        return self.name.lower()


class Quota(msgspec.Struct, frozen=True, omit_defaults=True):
    """The limits on the total size and the number of files. ``None`` means no limit."""

    bytes: int | None = None
    files: int | None = None


class Principal(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The authenticated user on whose behalf a request runs, with the limits of their key.

    The fields after ``is_admin`` come from stored accounts.

    :param is_admin: whether all operations are allowed. It is false for an administrator's limited key.
    :param is_limited_admin: whether an administrator uses a limited key, which reaches all entries in its limits.
    :param is_restricted: whether only grants give the user access.
    :param joined_at: each of ``groups`` with the time at which the user joined it.
    :param key_id: the stored key or session that was used, or ``None`` for a key in the configuration.
    :param level: the highest level that the key allows.
    :param scope: the path to which the key is limited.
    :param token: the further limits of a token that the key has signed. Decisions read only its ``sub``.
    :param via: set if a link's visitor or the server acts with the user's permissions. Only the history uses it.
    :param is_undoing: whether a limited rollback acts. A later one looks through its changes.
    :param is_application: whether the request came through S3, or with a token, a signing key or a key in
        ``auth.api_keys``. Only the history uses it.
    :param takes_over: whether a saved or restored file gets the owner of its new content. No request has this; see
        :mod:`callfs.migrations.raft.sharing`.
    """

    user: str
    is_admin: bool = False
    is_limited_admin: bool = False
    is_restricted: bool = False
    groups: tuple[str, ...] = ()
    quota: Quota | None = None
    key_id: str | None = None
    level: Level = Level.MANAGE
    scope: str = "/"
    token: TokenLimits | None = None
    via: Literal["link", "job"] | None = None
    is_undoing: bool = False
    joined_at: tuple[tuple[str, int], ...] = ()
    takes_over: bool = False
    is_application: bool = False

    @property
    def is_limited(self) -> bool:
        """Whether the key allows less than its user may do. Such a key cannot manage credentials."""
        return self.level < Level.MANAGE or self.scope != "/"

    def with_key(self, key_id: str | None, level: Level = Level.MANAGE, scope: str = "/") -> Principal:
        """Return the principal of an account as it acts through a key."""
        keyed = msgspec.structs.replace(self, key_id=key_id, level=level, scope=scope)
        if self.is_admin and keyed.is_limited:
            return msgspec.structs.replace(keyed, is_admin=False, is_limited_admin=True)
        return keyed


class Preconditions(msgspec.Struct, omit_defaults=True, frozen=True):
    """
    Conditions that a resource must meet for a change to be applied (RFC 9110, section 13).

    :param if_match: entity tags, one of which must be current (strong comparison). ``("*",)`` matches any tag, and
        ``None`` means no condition.
    :param if_none_match: entity tags, none of which may be current. ``("*",)`` requires that the resource not
        exist.
    :param if_unmodified_since: a timestamp. The mtime, truncated to whole seconds, must not be later.
    :param lock_tokens: the lock tokens that the client submitted (RFC 4918, section 6).
    :param inside: the ID of a directory that must still be an ancestor of a written entry. Without this condition,
        a write would recreate a moved private directory with the default mode.
    :param in_bucket: whether the top-level directory must exist, and a missing file fails ``if_match`` as not
        found, as in S3.
    :param if_size: the size that the file must have. It requires ``in_bucket``.
    :param if_modified_at: the second in which the file must have been last modified. It requires ``in_bucket``.
    :param delivery: the stamp of an entry whose upload the change continues. While it is current, ``append``
        suffices; see :mod:`callfs.fs.deliveries`.
    :param if_readable: whether the principal must be able to read the entry that is removed or moved.
    :param if_unchanged_since: a timestamp. The ctime of an existing entry must not be later.
    :param leases: the tokens of leases, on any paths, that the principal must still hold. They also count as
        submitted; see :mod:`callfs.metadata.decisions.tree.leases`.
    """

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_unmodified_since: int | None = None
    lock_tokens: tuple[str, ...] = ()
    inside: str | None = None
    in_bucket: bool = False
    if_size: int | None = None
    if_modified_at: int | None = None
    delivery: str | None = None
    if_readable: bool = False
    if_unchanged_since: int | None = None
    leases: tuple[str, ...] = ()

    def only_locks(self) -> Preconditions:
        """Return the conditions that apply to every step of a request, whatever its path."""
        return Preconditions(lock_tokens=self.lock_tokens, leases=self.leases)


NO_PRECONDITIONS = Preconditions()
IN_BUCKET = Preconditions(in_bucket=True)


MAX_LINK_SECONDS = 365 * 86_400
SHORT_LINK_SECONDS = 86_400
"""The longest lifetime of a link that requires no write permission on its target."""
UNLIMITED_USES = 0
MAX_LINK_USES = 10_000
MAX_LINK_CLAIMS = 100
"""Maximum number of concurrent transfers per link, regardless of its number of uses."""


class LinkKind(enum.Enum):
    """The purpose of a link: downloading a file, downloading a directory as an archive, or uploading."""

    FILE = "file"
    FOLDER = "folder"
    UPLOAD = "upload"


class Delivery(msgspec.Struct, frozen=True):
    """
    The progress of a response through a file link, in bytes.

    :param length: the part of the file that the response covers.
    :param size: the size of the file.
    :param has_last_byte: whether that part includes the end of the file.
    :param sent: how much of that part has been sent. The client may have received less.
    """

    length: int
    size: int
    has_last_byte: bool
    sent: int = 0


class Claim(msgspec.Struct, frozen=True):
    """
    A node's reservation of one use of a link for a transfer.

    The claim expires at ``until_at``. While it is stalled, a new claim can take it over.

    :param delivery: if set, the claim reserves only that part of a use.
    """

    id: str
    by: str
    until_at: int
    is_stalled: bool = False
    delivery: Delivery | msgspec.UnsetType = msgspec.UNSET


Closed = tuple[tuple[str, str], ...]
"""The inode IDs of private entries, each with the owner of a file or an empty string for a directory."""


class LinkTerms(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The terms of a link. The defaults describe a single-use file download.

    :param max_uses: the number of uses, or :data:`UNLIMITED_USES`.
    :param as_admin: whether the creator was an administrator.
    :param password: a salted hash of the password.
    :param uses: the number of counted uses, tracked while uses remain.
    :param delivered: the bytes of the partial responses that have completed since the last counted use.
    :param interrupted: the bytes that interrupted responses have sent since then.
    :param resumable: the part of ``interrupted`` from responses that would have ended at the end of the file.
    :param issued_for: the inode ID in the token's signature, if the link has since passed to another file.
    :param key_id: the stored key that created the link. The link has the key's limits, and ends with it.
    :param closed: the target and its ancestors that were private when an administrator created the link. It is
        ``None`` for other creators, and while a background job has yet to record it.
    :param salt: the value from which the secret derives the token, if that can be derived.
    :param omits_private: whether a directory link also omits its creator's private entries.
    :param as_of: see :attr:`Link.as_of`. It is set only if another node's clock was ahead at the link's creation.
    """

    kind: LinkKind = LinkKind.FILE
    max_uses: int = 1
    as_admin: bool = False
    password: str | None = None
    uses: int = 0
    claims: tuple[Claim, ...] = ()
    delivered: int = 0
    interrupted: int = 0
    resumable: int = 0
    issued_for: str | None = None
    key_id: str | None = None
    closed: Closed | None = None
    salt: bytes | None = None
    omits_private: bool = False
    as_of: int | None = None

    @property
    def is_plain(self) -> bool:
        """Whether this is a single download of a file without a password. The token's signature depends on it."""
        return self.kind is LinkKind.FILE and self.max_uses == 1 and self.password is None


DEFAULT_LINK_TERMS = LinkTerms()


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """
    The stored record of a link.

    :param token_hash: SHA-256 of the token, 32 bytes. The token itself is never stored.
    :param inode_id: the target file or directory. The link follows it through renames.
    :param used_at: the time at which the last use was consumed, or ``None`` while uses remain.
    :param more: the link's terms, if they differ from those of a single-use file download.
    """

    token_hash: bytes
    inode_id: str
    created_by: str
    created_at: int
    expires_at: int
    used_at: int | None = None
    more: LinkTerms | msgspec.UnsetType = msgspec.UNSET

    @property
    def terms(self) -> LinkTerms:
        """The link's terms, including the claims of its in-flight transfers."""
        return DEFAULT_LINK_TERMS if isinstance(self.more, msgspec.UnsetType) else self.more

    @property
    def as_of(self) -> int:
        """The time after which a new grant does not serve the link, and a new private directory stops it."""
        return self.terms.as_of or self.created_at

    def with_terms(self, terms: LinkTerms) -> Link:
        """Return a copy of this link with the given terms."""
        return msgspec.structs.replace(self, more=msgspec.UNSET if terms == DEFAULT_LINK_TERMS else terms)


class Garbage(msgspec.Struct, frozen=True):
    """A garbage queue entry: an unreferenced blob to delete no earlier than ``not_before_at``."""

    id: int
    blob: BlobRef
    not_before_at: int


class Instance(msgspec.Struct, frozen=True):
    """
    A node's registration in the metadata store.

    :param root_id: the random ID of the node's data directory, or ``None`` if it has no local backend.
    :param api_endpoint: the base URL at which peers reach the node.
    """

    id: str
    root_id: str | None
    api_endpoint: str
    last_seen_at: int


class ByteRange(msgspec.Struct, frozen=True):
    """The bytes from ``start`` (inclusive) to ``end`` (exclusive)."""

    start: int
    end: int

    @property
    def length(self) -> int:
        """The number of bytes in the range."""
        return self.end - self.start
