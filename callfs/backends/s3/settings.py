"""The settings of the S3 backend, and the layout of its object keys."""

from dataclasses import dataclass

from callfs.config.schema import BackendConfig
from callfs.config.secret import Secret
from callfs.ids import is_blob_id


@dataclass(frozen=True, kw_only=True)
class S3Settings:
    """
    The ``backend.s3_*`` settings, without the prefix in their names.

    :param access_key: set together with ``secret_key``. If neither is set, the AWS credential chain is used.
    :param endpoint: the server's URL, or ``None`` for the AWS endpoint of the region.
    :param timeout_seconds: the inactivity timeout, from ``server.file_op_timeout``.
    :param is_trial: whether the bucket is that of another server, and is only read.
    """

    bucket: str
    key_prefix: str = ""
    addressing: str = "auto"
    access_key: Secret | None = None
    secret_key: Secret | None = None
    region: str = "us-east-1"
    endpoint: str | None = None
    server_side_encryption: str = ""
    acl: str = ""
    kms_key_id: str | None = None
    labels: bool = False
    timeout_seconds: float = 10.0
    is_trial: bool = False

    @classmethod
    def from_config(cls, backend: BackendConfig, timeout_seconds: float, is_trial: bool = False) -> S3Settings:
        """
        Create the settings from the configuration.

        :param backend: the backend configuration, which must specify a bucket.
        :param timeout_seconds: the value of ``server.file_op_timeout``.
        """
        assert backend.s3_bucket_name is not None
        return cls(
            bucket=backend.s3_bucket_name,
            key_prefix=backend.s3_key_prefix,
            addressing=backend.s3_addressing,
            access_key=backend.s3_access_key,
            secret_key=backend.s3_secret_key,
            region=backend.s3_region,
            endpoint=backend.s3_endpoint,
            server_side_encryption=backend.s3_server_side_encryption,
            acl=backend.s3_acl,
            kms_key_id=backend.s3_kms_key_id,
            labels=backend.s3_labels,
            timeout_seconds=timeout_seconds,
            is_trial=is_trial,
        )

    @property
    def location(self) -> str:
        """The bucket, prefix and endpoint, for use in messages."""
        prefix = f", prefix {self.key_prefix}" if self.key_prefix else ""
        return f"{self.bucket}{prefix}, at {self.endpoint or 'AWS'}"

    def write_headers(self, *, encrypted: bool = True) -> dict[str, str]:
        """
        Return the headers for a request that creates an object.

        :param encrypted: whether to request the configured encryption. Otherwise the bucket's default applies.
        """
        headers = {"content-type": "application/octet-stream"}
        if self.acl:
            headers["x-amz-acl"] = self.acl
        if not encrypted:
            return headers
        if self.server_side_encryption:
            headers["x-amz-server-side-encryption"] = self.server_side_encryption
        if self.kms_key_id:
            headers["x-amz-server-side-encryption-aws-kms-key-id"] = self.kms_key_id
        return headers


class S3Keys:
    """
    Converts between blob IDs and object keys.

    :param prefix: the common prefix of all keys.
    """

    def __init__(self, prefix: str) -> None:
        self.identity = f"{prefix}callfs-store"
        self.probe = f"{prefix}callfs-probe"
        self.witness = f"{prefix}callfs-witness"
        self.claim = f"{prefix}callfs-claim"
        self.blobs = f"{prefix}blobs/"
        self.quarantine = f"{prefix}aside/"
        self.sidecars = f"{prefix}sums/"
        self.spills = f"{prefix}spill/"

    def peer_probe(self, token: str) -> str:
        """Return the key of an object that the other nodes are asked to look for."""
        return f"{self.probe}-{token}"

    def blob(self, blob_id: str) -> str:
        """Return the key of a blob."""
        # The end of the ID is random, so using it as a prefix spreads the load over the bucket.
        return f"{self.blobs}{blob_id[-2:]}/{blob_id}"

    def sidecar(self, blob_id: str) -> str:
        """Return the key of a blob's sidecar. It stays there while the blob is quarantined."""
        return f"{self.sidecars}{blob_id[-2:]}/{blob_id}"

    def spill(self, blob_id: str, number: int) -> str:
        """Return the key of a temporary piece of a blob that is being uploaded."""
        return f"{self.spills}{blob_id}/{number}"

    def spilled_blob_id(self, key: str) -> str | None:
        """Return the ID of the blob that a temporary piece belongs to, or ``None`` for any other key."""
        blob_id, _, number = key.removeprefix(self.spills).partition("/")
        is_spill = is_blob_id(blob_id) and number.isdecimal() and key == self.spill(blob_id, int(number))
        return blob_id if is_spill else None

    def blob_id(self, key: str) -> str | None:
        """Return the ID of the blob with this key, or ``None`` if it is not a blob key."""
        blob_id = key.rpartition("/")[2]
        return blob_id if is_blob_id(blob_id) and key == self.blob(blob_id) else None

    def is_own(self, key: str) -> bool:
        """Return whether CallFS writes objects with this key."""
        blob_id = key.rpartition("/")[2]
        if is_blob_id(blob_id):
            return key in (self.blob(blob_id), self.sidecar(blob_id))
        if key in (self.identity, self.probe, self.witness, self.claim) or key.startswith(self.peer_probe("")):
            return True
        return self.parse_quarantine_key(key) is not None or self.spilled_blob_id(key) is not None

    def quarantine_key(self, blob_id: str, at: int) -> str:
        """Return the key of a blob that was quarantined at the timestamp ``at``."""
        # The timestamp is part of the key, so that a listing reports it by CallFS's clock and to the microsecond.
        return f"{self.quarantine}{blob_id}/{at:020}"

    def parse_quarantine_key(self, key: str) -> tuple[str, int] | None:
        """Return the blob ID and timestamp in a quarantine key, or ``None`` if it is not a quarantine key."""
        blob_id, _, at = key.removeprefix(self.quarantine).partition("/")
        if is_blob_id(blob_id) and at.isdecimal() and key == self.quarantine_key(blob_id, int(at)):
            return blob_id, int(at)
        return None
