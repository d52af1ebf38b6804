"""
The advice that version 0.5.0 gave for each problem. Its receipts identify a problem by a hash of that text.

These texts are a stored format, and nobody sees them. Never reword them, and add none for a new code.
"""

from callfs.storage.finding_codes import Code
from callfs.storage.findings import Finding

_NOTHING_RECORDED = "check the job that makes the backups (journalctl -u callfs-backup)"
_ADVICE = {
    "acme_failed/ca_unreachable": "check this machine's network, server.acme_directory_url and "
    "server.acme_ca_file, then run systemctl reload callfs to try again at once",
    "acme_failed/connection": "check the name's A and AAAA records, and open or forward port 80 to "
    "server.acme_listen_addr, then run systemctl reload callfs to try again at once",
    "acme_failed/dns": "point the name's A or AAAA record to this machine, then run systemctl reload callfs to "
    "try again at once",
    "acme_failed/listen": "free the port, then run systemctl reload callfs to try again at once",
    "acme_failed/other": "correct the cause, then run systemctl reload callfs to try again at once",
    "acme_failed/rate_limit": "wait for the next attempt",
    "acme_failed/wrong_server": "check the name's A and AAAA records, and forward port 80 to "
    "server.acme_listen_addr, then run systemctl reload callfs to try again at once",
    "acme_pending": "check again in a minute",
    "array_degraded/btrfs_array": "reconnect the disk or run btrfs replace, and then run btrfs scrub and btrfs "
    "balance",
    "array_degraded/md_array": "run mdadm --detail /dev/{name}, and replace the failed disk or wait for the "
    "rebuild",
    "array_degraded/zfs_pool": "run zpool status, and replace the failed disk",
    "array_errors": "check the disks, run btrfs scrub, and reset the counters with btrfs device stats -z",
    "array_partly_mirrored": "run btrfs scrub, and then btrfs balance with -dconvert and -mconvert",
    "assessment_incomplete": "check again when this is resolved; until then, the numbers of files may be too low",
    "backup_disk_low": "{recorded}. The next backup measures the room again",
    "backup_failed": "{recorded}; then run the backup again (systemctl start callfs-backup)",
    "backup_job_failed": "{recorded}; then run the backup again (systemctl start callfs-backup). If you no longer"
    " schedule backups, delete {name}",
    "backup_missing/cluster": "run callfs backup --cluster regularly, with a destination on another disk; if "
    "another tool protects the data, set integrity.max_backup_age to 0",
    "backup_missing/node": "run callfs backup regularly, with a destination on another disk; if another tool "
    "protects the data, set integrity.max_backup_age to 0",
    "backup_overdue": "check the job that makes the backups (journalctl -u callfs-backup), or raise "
    "integrity.max_backup_age",
    "backup_same_disk/cluster": "run callfs backup --cluster regularly, with a destination on another disk; if "
    "another tool protects the data, set integrity.max_backup_age to 0",
    "backup_same_disk/node": "run callfs backup regularly, with a destination on another disk; if another tool "
    "protects the data, set integrity.max_backup_age to 0",
    "btrfs_database_cow": "stop the daemon, run chattr +C {name}, and start it again",
    "btrfs_no_cow": "stop the daemon, copy the directory with cp -a --reflink=never to a place without that "
    "attribute, and replace it with the copy",
    "certificate_expiring": "install a new certificate, then run systemctl reload callfs",
    "certificate_not_yet_valid": "correct this machine's clock",
    "certificate_unreadable": "install a new certificate, then run systemctl reload callfs",
    "checksums_missing/local_checksums": "run callfs redundancy scrub to add them",
    "checksums_missing/s3_checksums": "download each file and old version once in full to add them",
    "clock_after_downtime": "check the clock, unless all nodes were stopped for that long",
    "clock_jumped": "check the clocks of all nodes; a single node accepts the new time within a day",
    "clock_skew": "synchronize both with chrony",
    "clock_wrong": "correct it with chrony",
    "component_failed": "check that it is running and reachable; the node's log has details",
    "configuration_warning": "correct the configuration, and restart the node",
    "content_denied": "give backend.localfs_root_path to that user with chown -R, and make it readable with chmod"
    " -R u+rwX",
    "corruption": "see the blob_checksum_mismatch and shard_damaged events in its log, and check the disks and "
    "memory; then run callfs status --acknowledge corruption",
    "daemon_failed": "see journalctl -u callfs, correct the cause, and run systemctl restart callfs",
    "directory_denied": "it must be owned by the daemon's user",
    "directory_missing": "check that its disk is mounted. A new node creates the last path component itself",
    "disk_full/directory": "free up space; after deleting files in CallFS, run callfs trash empty PATH",
    "disk_full/disk": "free up space or add a node",
    "disk_low": "free up space; after deleting files in CallFS, run callfs trash empty PATH",
    "disk_rejects_uploads": "free up space, or check the kernel log for disk errors",
    "disk_unavailable": "mount the disk, or restore a backup if it has failed",
    "disk_write_failed": "check the kernel log, repair or replace the disk, and mount it again",
    "files_at_risk": "run callfs replication status to follow the automatic repair, which needs free space in "
    "another zone",
    "files_below_target": "run callfs replication status to follow the automatic repair, which needs free space "
    "in another zone",
    "files_damaged": "run callfs replication status to follow the automatic repair, and check the kernel log for "
    "disk errors",
    "files_lost": "run callfs repair, which takes the content from the backups and names any files that they lack",
    "files_missing_replica": "run callfs replication status to follow the replication",
    "files_unprotected": "set survive in the policy of /; existing files are then replicated in the background",
    "files_unreadable": "run callfs redundancy list --condition unreadable for the paths and their nodes, and "
    "start those",
    "foreign_files": "import the files, or move them elsewhere",
    "heartbeat_url_failed": "check the monitor and its URL, run systemctl reload callfs, then callfs status "
    "--test-notification",
    "history_purge_paused/backup": "a backup is running; wait until it has finished, or add space",
    "history_purge_paused/futile": "snapshots, clones or hard links hold its content; add space, or delete them",
    "history_purge_paused/no_effect": "the last purge freed nothing; add space, or delete snapshots",
    "history_purged_early/disk": "list the losses with callfs trash ls --purged, and add space; then run callfs "
    "status --acknowledge disk_purge",
    "history_purged_early/lost": "list the losses with callfs trash ls --purged, and check the disks; then run "
    "callfs status --acknowledge lost_purge",
    "history_purged_early/metadata": "list the losses with callfs trash ls --purged, and add space; then run "
    "callfs status --acknowledge metadata_purge",
    "history_purged_early/quota": "list the losses with callfs trash ls --purged, and check for ransomware, or "
    "raise the quota; then run callfs status --acknowledge quota_purge",
    "inline_damaged": "start or upgrade any other nodes, and run callfs fsck; the log names the files",
    "key_file_exposed": "remove that permission",
    "key_file_unusable": "correct this before you stop the node, because it could not start again",
    "metadata_damaged": "stop the daemon and run callfs fsck --salvage, with --backup DIR if you have one",
    "node_duplicate_id": "stop one of them, and give it its own instance_discovery.instance_id",
    "node_no_heartbeat": "check that the metadata store is available, and that its disk is neither full nor "
    "read-only",
    "node_rejects_secret": "set auth.internal_proxy_secret to the same value on all nodes, and restart those that"
    " you change",
    "node_too_old": "upgrade that node, or stop and remove it",
    "node_unreachable": "start it or, if it is permanently gone, run callfs node drain {name} --forget; with "
    "Raft, run callfs cluster remove first",
    "node_unreachable/diskless": "start it, or wait: a stopped node without a disk is forgotten within three "
    "minutes; with Raft, run callfs cluster remove and callfs node forget {name} instead",
    "not_checked": "fix the cause and check again; callfs doctor and the node's log have details",
    "not_checked/acme_state": "run the command as root or as the daemon's user",
    "notification_failed": "check the receiver and its URL, run systemctl reload callfs, then callfs status "
    "--test-notification",
    "offsite_damaged": "start a new repository with callfs setup --offsite REPOSITORY, or repair this one with "
    "restic and run the backup again (systemctl start callfs-backup); if you have stopped these backups, run "
    "callfs setup --no-offsite, or delete {name}",
    "offsite_failed": "correct the cause, such as the credentials in offsite.env, and run the backup again "
    "(systemctl start callfs-backup); if you have stopped these backups, run callfs setup --no-offsite, or delete"
    " {name}",
    "offsite_overdue": "see journalctl -u callfs-backup, and run the backup again (systemctl start "
    "callfs-backup); if you have stopped these backups, run callfs setup --no-offsite, or delete {name}",
    "offsite_record_in_future": "check the clock, and run the backup again (systemctl start callfs-backup); if "
    "you have stopped these backups, run callfs setup --no-offsite, or delete {name}",
    "offsite_record_unreadable": "run the backup again (systemctl start callfs-backup); if you have stopped these"
    " backups, run callfs setup --no-offsite, or delete {name}",
    "open_files_low": "set LimitNOFILE=65536 in its systemd unit, and restart it",
    "raft_below_target": "start the voters that are down, or add nodes",
    "raft_critical_zone": "spread the voters over at least three zones",
    "raft_no_quorum": "start or reconnect the other voters; run callfs cluster status for details",
    "redis_eviction": "run redis-cli CONFIG SET maxmemory-policy noeviction, then redis-cli CONFIG REWRITE",
    "repair_suspended": "check this node's network, and start the other nodes or run callfs node drain ID --forget",
    "retention_reduced": "if this is not intended, restore the policy and rotate the administrators' keys",
    "rewind": "repeat recent revocations, restores, legal holds and changes to lifecycle rules and encryption. "
    "Then run callfs fsck --adopt-unclaimed to get the files back (stop the nodes that have a disk, and include "
    "them with --node), or callfs fsck --discard-unclaimed to give them up",
    "rewind_unrecorded": "connect this node to a primary that accepts writes",
    "s3_objects_missing": "correct the bucket's settings or restore its objects, or run callfs fsck to list the "
    "affected files; then run callfs redundancy scrub",
    "s3_unavailable": "check the S3 service and the node's log",
    "scrub_overdue": "look for scrub_failed in the log, or raise erasure.scrub_rate",
    "shared_machine": "give them the same instance_discovery.zone, and restart them",
    "sweep_suspended": "run callfs fsck for details, and connect the right store if this one is wrong or "
    "outdated. Only if it is right, stop the daemon and run callfs fsck --repair --force; in S3, move the listed "
    "orphans away. Then restart the daemon; with over a million objects, first let callfs redundancy scrub finish",
    "sweep_suspended/held_back": "run callfs fsck for details, and connect the right store if this one is wrong "
    "or outdated. Only if it is right, stop the daemon and run callfs fsck --repair --force; in S3, move the "
    "listed orphans away. Then restart the daemon; with over a million objects, first let callfs redundancy scrub"
    " finish. After an adoption or a forced repair, this ends by itself within 14 days",
    "sync_behind": "see the log of callfs sync --watch; if the sync has ended for good, run callfs sync --forget "
    "SOURCE TARGET",
    "sync_blocked": "see the log of callfs sync --watch",
    "witness_failed": "make the witness readable and writable again",
}
"""By code. A variant or a subject's kind follows the slash if the advice depended on it."""


def legacy_advice(finding: Finding) -> str | None:
    """Return the advice of version 0.5.0 for a problem, or ``None`` if that version did not report it."""
    code, subject = finding.code, finding.subject
    if code in (Code.FILES_AT_RISK, Code.FILES_BELOW_TARGET):
        state, _, full = finding.variant.partition(":")
        parts = []
        if state == "down":
            parts.append("start any nodes that are down")
        if full:
            parts.append(f"free up space on {full} or add a node")
        return "; ".join([*parts, _ADVICE[code]])
    for key in (f"{code}/{finding.variant}", f"{code}/{subject.kind}", code):
        if key in _ADVICE:
            return _ADVICE[key].format(name=subject.name, recorded=finding.recorded_step or _NOTHING_RECORDED)
    return None
