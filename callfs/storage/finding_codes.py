"""
The identity of a health finding: a code for what was found, and a subject for the thing that was checked.

The verdicts are also here, because ``callfs status`` needs them without the server's libraries.

Codes, kinds and the labels of subjects are published names. Receipts of notifications also store the labels.
"""

from enum import StrEnum
from typing import NamedTuple


class Code(StrEnum):
    """The condition that a health finding reports. Later releases can add codes."""

    meaning: str

    def __new__(cls, value: str, meaning: str) -> Code:
        """Create a code with its description for the reference."""
        code = str.__new__(cls, value)
        code._value_, code.meaning = value, meaning
        return code

    OK = "ok", "The check found no problem."
    NOT_CHECKED = "not_checked", "The check failed or timed out."
    UNCLASSIFIED = "unclassified", "The alarm was stored without a code."

    # Files and redundancy
    FILES_LOST = "files_lost", "Files have no intact copy, or too few shards."
    FILES_UNREADABLE = "files_unreadable", "Files need a node that is down."
    FILES_AT_RISK = "files_at_risk", "One more failure can destroy files."
    FILES_BELOW_TARGET = "files_below_target", "Files tolerate fewer failures than their policy asks for."
    FILES_UNPROTECTED = "files_unprotected", "Files are in one zone, and no policy sets survive."
    FILES_DAMAGED = "files_damaged", "Copies or shards await replacement."
    FILES_MISSING_REPLICA = "files_missing_replica", "Files have no copy on the replica backend yet."
    FILES_SINGLE_COPY = "files_single_copy", "Files have one copy because of their policy."
    INLINE_DAMAGED = "inline_damaged", "Small files are damaged in the metadata store."
    CORRUPTION = "corruption", "A node has recently read corrupt content."
    CONTENT_DENIED = "content_denied", "The daemon may not read some content."
    CHECKSUMS_MISSING = "checksums_missing", "Blobs have no checksums, or not all were examined."
    FOREIGN_FILES = "foreign_files", "The data directory or the bucket has files that CallFS does not serve."
    ASSESSMENT_INCOMPLETE = "assessment_incomplete", "Not all files have been assessed yet."
    SINGLE_DISK = "single_disk", "The store has one disk."
    SINGLE_ZONE = "single_zone", "All nodes are in one zone."
    SINGLE_MACHINE = "single_machine", "All nodes run on one machine."
    SHARED_MACHINE = "shared_machine", "Nodes of different zones share a machine."
    S3_UNAVAILABLE = "s3_unavailable", "S3 does not respond."
    S3_OBJECTS_MISSING = "s3_objects_missing", "Most objects are missing from the bucket."
    S3_ARCHIVED = "s3_archived", "The bucket has moved objects to a storage class that cannot be read."
    S3_UNCONFIGURED = "s3_unconfigured", "Content is in S3, but a node has no bucket."
    S3_SPLIT = "s3_split", "Nodes use two copies of the bucket."
    S3_CLAIM_FAILED = "s3_claim_failed", "The claim that detects a second database cannot be updated."
    SECOND_DATABASE = "second_database", "A copy of the metadata store uses the same bucket."
    REPAIR_SUSPENDED = "repair_suspended", "Repairs are suspended because most nodes appear to be lost."
    SWEEP_SUSPENDED = "sweep_suspended", "The orphan sweep has found too many unreferenced blobs."
    SCRUB_OVERDUE = "scrub_overdue", "A pass of the scrubber takes too long."

    # Metadata
    METADATA_SINGLE_COPY = "metadata_single_copy", "The metadata is in one SQLite database."
    METADATA_NOT_ASSESSED = "metadata_not_assessed", "The redundancy of PostgreSQL or Redis is unknown."
    METADATA_DAMAGED = "metadata_damaged", "The SQLite database is damaged."
    CHANGES_REFUSED = "changes_refused", "An upgrade has refused some of the last changes before it."
    REDIS_EVICTION = "redis_eviction", "Redis evicts keys when its memory is full."
    RAFT_NO_QUORUM = "raft_no_quorum", "The cluster has no leader."
    RAFT_NO_TOLERANCE = "raft_no_tolerance", "Raft does not survive the loss of a voter."
    RAFT_BELOW_TARGET = "raft_below_target", "Raft tolerates fewer failures than the root's policy asks for."
    RAFT_MEMBER_REJECTED = "raft_member_rejected", "The disk of a Raft member was replaced or rolled back."
    RAFT_CRITICAL_ZONE = "raft_critical_zone", "The loss of one zone loses the majority."
    REWIND = "rewind", "The database has lost commits."
    REWIND_UNRECORDED = "rewind_unrecorded", "The database has lost commits, and rejects the record of that."
    WITNESS_FAILED = "witness_failed", "The witness that detects lost commits cannot be updated."

    # Nodes
    DAEMON_FAILED = "daemon_failed", "The daemon cannot start or continue."
    DAEMON_NOT_RUNNING = "daemon_not_running", "The daemon is not running on this machine."
    DAEMON_UNREACHABLE = "daemon_unreachable", "The command got no status from the daemon."
    COMPONENT_FAILED = "component_failed", "A store, backend or lock service is not ready, or logs a warning."
    NODE_UNREACHABLE = "node_unreachable", "A node does not respond."
    NODE_REJECTS_SECRET = "node_rejects_secret", "A node has another internal secret."
    NODE_NO_HEARTBEAT = "node_no_heartbeat", "A running node cannot record its heartbeat."
    NODE_DUPLICATE_ID = "node_duplicate_id", "Two nodes have the same instance ID."
    OVERLOADED = "overloaded", "A node has a lasting queue, or keeps refusing requests or connections."
    CLOCK_SKEW = "clock_skew", "The clocks of two nodes differ."
    CLOCK_WRONG = "clock_wrong", "A node uses the time of the other nodes instead of its own."
    CLOCK_JUMPED = "clock_jumped", "The time is not the expected one, so expiry is delayed."
    CLOCK_AFTER_DOWNTIME = "clock_after_downtime", "Much time has passed since the last run, so expiry is delayed."

    # Disks
    DISK_UNAVAILABLE = "disk_unavailable", "The only disk is unavailable."
    DISK_FULL = "disk_full", "A disk takes no more content."
    DISK_LOW = "disk_low", "A disk is nearly full."
    TIERING_PAUSED = "tiering_paused", "Space is low, but files cannot be moved to S3 early."
    DIRECTORY_SANDBOXED = "directory_sandboxed", "The daemon's sandbox makes a data directory read-only."
    DISK_WRITE_FAILED = "disk_write_failed", "A test write has failed, but not for lack of space."
    DISK_REJECTS_UPLOADS = "disk_rejects_uploads", "A data directory serves only reads and deletes."
    DIRECTORY_MISSING = "directory_missing", "A directory does not exist."
    DIRECTORY_DENIED = "directory_denied", "The current user cannot write to a directory."
    ARRAY_DEGRADED = "array_degraded", "A btrfs, md or ZFS array lacks a device."
    ARRAY_PARTLY_MIRRORED = "array_partly_mirrored", "Some chunks of a btrfs mirror are on only one device."
    ARRAY_NOT_MIRRORED = "array_not_mirrored", "An array has no redundancy."
    ARRAY_ERRORS = "array_errors", "The devices of a btrfs array have had errors."
    ARRAY_NOT_VISIBLE = "array_not_visible", "The state of an array cannot be read."
    BTRFS_NO_COW = "btrfs_no_cow", "Files on a btrfs array have the no-COW attribute."
    BTRFS_DATABASE_COW = "btrfs_database_cow", "A database on a single btrfs device has copy-on-write enabled."

    # Backups and history
    BACKUP_MISSING = "backup_missing", "No verified backup of the whole store is recorded."
    BACKUP_GONE = "backup_gone", "The last recorded backup no longer exists."
    BACKUP_INCOMPLETE = "backup_incomplete", "The last backup lacks content, or the next one will."
    BACKUP_OVERDUE = "backup_overdue", "The last backup is too old."
    BACKUP_FAILED = "backup_failed", "A backup has failed since the last recorded one."
    BACKUP_JOB_FAILED = "backup_job_failed", "The scheduled backup of a node has failed."
    BACKUP_DISK_LOW = "backup_disk_low", "The backup disk is filling up."
    BACKUP_SAME_DISK = "backup_same_disk", "The last backup is not on a separate disk."
    BACKUP_DIVERGED = "backup_diverged", "This store does not continue the newest backup in its directory."
    BACKUP_SECOND_WRITER = "backup_second_writer", "Another copy of this store backs up to the same place."
    OFFSITE_OVERDUE = "offsite_overdue", "The last off-site backup is too old."
    OFFSITE_FAILED = "offsite_failed", "The last off-site backup has failed."
    OFFSITE_TAKEN_OVER = "offsite_taken_over", "Another copy of this store owns the off-site repository."
    OFFSITE_DAMAGED = "offsite_damaged", "The off-site repository is damaged."
    OFFSITE_RECORD_UNREADABLE = "offsite_record_unreadable", "The record of an off-site backup cannot be read."
    OFFSITE_RECORD_IN_FUTURE = "offsite_record_in_future", "The record of an off-site backup has a future date."
    SYNC_BEHIND = "sync_behind", "A monitored sync is late."
    SYNC_BLOCKED = "sync_blocked", "A monitored sync reports that it needs action."
    WEBHOOK_FAILING = "webhook_failing", "A webhook's receiver does not accept its messages."
    WEBHOOK_DISABLED = "webhook_disabled", "A webhook's receiver has disabled it."
    EXPIRY_STOPPED = "expiry_stopped", "The user who set an expiry policy no longer manages its directory."
    HISTORY_SIZE = "history_size", "The finding gives the size of the history."
    HISTORY_DISABLED = "history_disabled", "Deleted files are not kept."
    HISTORY_PURGED_EARLY = "history_purged_early", "History was purged before it expired."
    HISTORY_NEARLY_FULL = "history_nearly_full", "Protected history has nearly filled a disk or a quota."
    HISTORY_BLOCKS_WRITES = "history_blocks_writes", "A write was refused to keep protected history."
    HISTORY_THINNED = "history_thinned", "Versions from the middle of bursts were purged."
    HISTORY_UNPROTECTED = "history_unprotected", "A full disk or quota can purge recent history."
    HISTORY_PURGE_PAUSED = "history_purge_paused", "Space is low, but the early purge is paused."
    RETENTION_REDUCED = "retention_reduced", "A firm retention is about to end or become shorter."
    RETENTION_SCAN_PENDING = "retention_scan_pending", "Not all directories were examined for firm retention yet."

    # Configuration
    CONFIGURATION_WARNING = "configuration_warning", "The configuration needs a correction."
    SECRET_PUBLISHED = "secret_published", "A key or secret was copied from the printed example."
    CONFIGURATION_DOUBT = "configuration_doubt", "A setting is valid, but may be a mistake."
    TRIAL = "trial", "The server is a trial of a restore."
    CONVERSION_UNFINISHED = "conversion_unfinished", "The conversion to a cluster was interrupted."
    CERTIFICATE_UNREADABLE = "certificate_unreadable", "A certificate file cannot be read."
    CERTIFICATE_NOT_YET_VALID = "certificate_not_yet_valid", "A certificate is not valid yet."
    CERTIFICATE_EXPIRING = "certificate_expiring", "A certificate expires soon, or has expired."
    ACME_PENDING = "acme_pending", "The CA has not issued a certificate yet."
    ACME_FAILED = "acme_failed", "The order of a certificate has failed."
    ENCRYPTION_DISABLED = "encryption_disabled", "A key file is configured, but new content is not encrypted."
    KEY_FILE_UNUSABLE = "key_file_unusable", "The key file is unreadable or lacks a key."
    KEY_FILE_EXPOSED = "key_file_exposed", "Every user may read the key file."
    KEY_FILE_BESIDE_DATA = "key_file_beside_data", "The key file is on the same file system as encrypted content."
    HOST_KEYS_UNUSABLE = "host_keys_unusable", "The SFTP host keys cannot be read."
    SANDBOX_UNAVAILABLE = "sandbox_unavailable", "The thumbnail decoders cannot be confined."
    FALLBACK = "fallback", "The daemon runs without an optimization or a safeguard."
    OPEN_FILES_LOW = "open_files_low", "The daemon's open file limit is too low."
    NOTIFICATION_FAILED = "notification_failed", "A receiver of notifications cannot be reached."
    HEARTBEAT_URL_FAILED = "heartbeat_url_failed", "The heartbeat URL cannot be called."


class Kind(StrEnum):
    """The type of a health finding's subject. Later releases can add kinds."""

    template: str

    def __new__(cls, value: str, template: str) -> Kind:
        """Create a kind with the template of its labels."""
        kind = str.__new__(cls, value)
        kind._value_, kind.template = value, template
        return kind

    OTHER = "other", "{name}"
    REDUNDANCY = "redundancy", "redundancy"
    CORRUPTION = "corruption", "corruption"
    INLINE_CONTENT = "inline_content", "inline content"
    LOCAL_CHECKSUMS = "local_checksums", "blobs without checksums on this disk: {detail}"
    S3_CHECKSUMS = "s3_checksums", "blobs without checksums in S3: {detail}"
    FOREIGN_FILES = "foreign_files", "foreign files"
    ZONES = "zones", "zones"
    REPAIR = "repair", "repair"
    SCRUBBER = "scrubber", "scrubber"
    ORPHAN_SWEEP = "orphan_sweep", "orphan sweep of {name}"
    METADATA = "metadata", "metadata"
    METADATA_STORE = "metadata_store", "metadata store ({name})"
    LOCK_SERVICE = "lock_service", "lock service"
    RAFT = "raft", "Raft"
    RAFT_MEMBER = "raft_member", "Raft member"
    LOST_COMMITS = "lost_commits", "lost commits"
    REFUSED_CHANGES = "refused_changes", "refused changes"
    WITNESS = "witness", "witness in {name}"
    S3 = "s3", "S3"
    DAEMON = "daemon", "daemon"
    SERVER = "server", "server"
    NODE = "node", "node {name} at {detail}"
    INSTANCE_ID = "instance_id", "instance ID"
    CAPACITY = "capacity", "capacity for {name}"
    CLOCK = "clock", "clock"
    CLOCKS = "clocks", "clocks"
    DISK = "disk", "disk of {name}"
    DATA_DIRECTORY = "data_directory", "data directory"
    DIRECTORY = "directory", "directory {name}"
    DIRECTORY_FILES = "directory_files", "files in {name}"
    DATABASE_DIRECTORY = "database_directory", "database directory {name}"
    BTRFS_ARRAY = "btrfs_array", "btrfs array {name}"
    MD_ARRAY = "md_array", "md array {name}"
    ZFS_POOL = "zfs_pool", "ZFS pool {name}"
    BACKUP = "backup", "backup"
    OFFSITE_BACKUP = "offsite_backup", "off-site backup"
    SYNC = "sync", "sync"
    WEBHOOK = "webhook", "webhook {name}"
    EXPIRY = "expiry", "expiring files"
    HISTORY = "history", "history"
    FIRM_RETENTION = "firm_retention", "firm retention"
    FIRM_DIRECTORY = "firm_directory", "firm retention of {name}"
    CONFIGURATION = "configuration", "configuration"
    SECRETS = "secrets", "secrets"
    CERTIFICATE = "certificate", "{name}"
    ACME = "acme", "server.acme_domains"
    ENCRYPTION = "encryption", "encryption"
    HOST_KEYS = "host_keys", "SFTP host keys"
    THUMBNAIL_SANDBOX = "thumbnail_sandbox", "thumbnail sandbox"
    SANDBOX_FEATURE = "sandbox_feature", "use of {name}"
    MEMORY_BUDGET = "memory_budget", "memory budget"
    LIBRARY = "library", "library {name}"
    OPEN_FILES = "open_files", "open files"
    RECEIVER = "receiver", "{name}"
    HEARTBEAT_URL = "heartbeat_url", "notifications.heartbeat_url"

    # Groups of checks, which are subjects only if they could not run
    THIS_NODE = "this_node", "this node"
    OTHER_NODES = "other_nodes", "other nodes"
    STORED_ALARMS = "stored_alarms", "history and alarms"
    MACHINE = "machine", "directories and certificates"
    SANDBOX = "sandbox", "sandbox"
    COMPONENTS = "components", "metadata store and backends"
    BACKUP_RECORDS = "backup_records", "backups"
    EVICTION_POLICY = "eviction_policy", "eviction policy"
    S3_FOREIGN_FILE_SCAN = "s3_foreign_file_scan", "foreign files in S3"


class Subject(NamedTuple):
    """
    The thing that was checked. Create it with :func:`about`.

    :param name: its ID, path or setting, or an empty string if the kind suffices.
    :param label: its name in reports and messages.
    """

    kind: Kind
    name: str
    label: str


def about(kind: Kind, name: str = "", detail: str = "") -> Subject:
    """Return a subject. ``detail`` only completes the label."""
    return Subject(kind, name, kind.template.format(name=name, detail=detail))


class Verdict(StrEnum):
    """The answer to "is my data safe?", worst first."""

    UNAVAILABLE = "unavailable"
    AT_RISK = "at_risk"
    UNKNOWN = "unknown"
    NO_REDUNDANCY = "no_redundancy"
    NEEDS_ATTENTION = "needs_attention"
    CONTENT_SAFE = "content_safe"
    SAFE = "safe"


SUMMARIES = {
    Verdict.UNAVAILABLE: "Some data is lost or cannot be read.",
    Verdict.AT_RISK: "Some data has less redundancy than it should have.",
    Verdict.UNKNOWN: "Some checks could not be completed, so there may be problems that are not listed.",
    Verdict.NO_REDUNDANCY: "No damage is known, but the failure of one disk or zone can lose data.",
    Verdict.NEEDS_ATTENTION: "Every file meets its redundancy target, but other problems need attention.",
    Verdict.CONTENT_SAFE: "The content of every file survives the loss of a node. The metadata is not assessed.",
    Verdict.SAFE: "Every file and the metadata survive the loss of a node, and no damage is known.",
}
