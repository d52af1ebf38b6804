# Prometheus alert rules. Add this file to rule_files. Each alert says what to check.

groups:
  - name: callfs
    rules:
      - alert: CallFSDown
        # A target is a node if its job's name contains "callfs", or if it was one within the last week.
        expr: >-
          up{job=~".*callfs.*"} == 0
          or (up == 0 and on (job, instance) last_over_time(callfs_ready[7d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down or can't be scraped"
          description: "Check that its machine is reachable, then run systemctl status callfs there."

      - alert: CallFSNotReady
        expr: callfs_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Request /health/ready to see which component is unavailable, and callfs doctor to diagnose it."

      - alert: CallFSAlarm
        # The severity label comes from the metric. Every node reports the cluster's alarms. Their names are:
        #   array            A btrfs, md or ZFS array is degraded.
        #   backup           A backup has failed or is overdue, its disk is filling up, or a store without
        #                    redundancy has none on another disk.
        #   bucket_content   Over half of the objects are missing from S3. None is rebuilt, in case the bucket is
        #                    wrong.
        #   certificate      The node cannot get or renew its automatic certificate.
        #   clock            A node's clock is wrong or in doubt.
        #   changes_refused  An upgrade has refused some of the last changes before it.
        #   clock_skew       The clocks of two nodes differ by more than 5 seconds.
        #   content_denied   The daemon's user may not read some blobs.
        #   corruption       Stored content failed its checksum within the last three days, even if it has been
        #                    repaired.
        #   duplicate_id     Two running nodes without a disk have had the same instance_id for about a minute.
        #   encryption_key   The key file is unreadable or lacks a key, so the node could not start again.
        #   firm_retention   Firm retention has been turned off or shortened, and the change has yet to take effect.
        #   heartbeat_url    Calls to the outside monitor have failed for five minutes.
        #   inline_damaged   A small file is damaged on a node, and cannot be repaired yet.
        #   most_nodes_lost  Repair is suspended, because a node cannot reach most of the others.
        #   no_cow           A btrfs array cannot repair the node's files.
        #   notification     One of notifications.urls is invalid, or did not get the last message.
        #   rewind*          PostgreSQL or Redis has lost acknowledged commits.
        #   s3_archived      The bucket has archived objects, which cannot be read until they are restored.
        #   s3_claim         The claim that detects a second database cannot be updated.
        #   s3_outage        S3 does not respond.
        #   s3_split         Nodes use two copies of the bucket.
        #   s3_unconfigured  Content is in S3, but a node has no bucket.
        #   scrub_overdue    A pass of the scrubber takes far longer than its interval.
        #   second_database  A copy of the metadata store uses the same bucket.
        #   shared_machine   In a cluster of several machines, nodes share a machine but not a zone.
        #   sweep_*          The orphan sweep of a backend is suspended.
        #   sync_behind      A copy from another site lags or cannot be completed. Only directories with firm
        #                    retention and the syncs of administrators count.
        #   tiering_paused   Space is short, but files cannot be moved to S3 early.
        #   webhook          A webhook has failed for 15 minutes, or its receiver has disabled it.
        #   witness_*        The witness in a backend cannot be read or written.
        #   lost_purge       History was purged within the last three days, because its content was lost.
        #   *_nearly_full    Protected history has nearly filled what the prefix names: disk or metadata.
        #   *_purge_paused   Space is short, but an early purge would free nothing.
        #   *_refusal        A write was refused within the last three days to keep protected history. The prefix
        #                    is what was full: disk, metadata or quota.
        expr: max by (job, name, severity) (callfs_alarm{name!~"overload_.*"}) > 0
        for: 5m
        annotations:
          summary: "The alarm {{ $labels.name }} is active"
          description: "Run callfs status to see the node, the cause and the next step."

      - alert: CallFSOverloaded
        # The alarm's name ends with what is short, such as overload_transfers or overload_connections.
        expr: callfs_alarm{name=~"overload_.*"} > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has more requests than it can serve ({{ $labels.name }})"
          description: "Requests wait or get 503. Run callfs status to see the next step. Keep the node in service."

      - alert: CallFSNeedsAction
        # This covers every problem that has no rule of its own.
        expr: max by (job) (callfs_status_needs_action) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The status has reported a problem for an hour"
          description: "Run callfs status to see the node, the cause and the next step."

      - alert: CallFSServerErrors
        expr: sum by (instance) (rate(callfs_http_requests_total{status_code=~"5.."}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is returning 5xx errors"
          description: "Run journalctl -u callfs -p warning to see the causes."

      - alert: CallFSSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(callfs_metadata_db_query_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The metadata store of {{ $labels.instance }} is slow"
          description: "The 99th percentile query latency is above one second."

      - alert: CallFSDiskNotWritable
        expr: callfs_disk_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting uploads"
          description: "Its disk is full or read-only. See the disk_refuses_uploads log event for the cause."

      - alert: CallFSDiskFillsUp
        expr: predict_linear(callfs_disk_free_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is predicted to fill up within a day"
          description: "Predicted free space: {{ $value | humanize1024 }}B. Free up space or add a node."

      - alert: CallFSHistoryPurgePaused
        expr: callfs_history_purge_paused > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is low on {{ $labels.reason }} space, and purging history frees none"
          description: "A backup or a snapshot holds the deleted content. See the history_purge_paused log event."

      - alert: CallFSSweepAlarm
        expr: callfs_sweep_alarm > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found an implausible number of orphaned blobs"
          description: "Nothing was deleted. Check whether the metadata store is an outdated copy, and run callfs fsck."

      - alert: CallFSJobOverdue
        expr: callfs_job_overdue > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Background job {{ $labels.name }} is overdue on {{ $labels.instance }}"
          description: "See the job_overdue log event for the cause."

      - alert: CallFSSecondCopiesWait
        expr: callfs_replication_failing > 0 and callfs_replication_oldest_age_seconds > 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has failed to replicate or repair files for over an hour"
          description: "Run callfs replication status to see the cause."

      - alert: CallFSShardsDamaged
        expr: increase(callfs_shards_damaged_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged or lost shards"
          description: "They are rebuilt automatically. Run callfs erasure status to see what is missing. If this recurs, check the disks."

      - alert: CallFSFilesLost
        # Every node reports the same counts of files, so these alerts fire once per scrape job.
        expr: max by (job) (callfs_lost_files) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} files have no intact copy or too few shards"
          description: "Run callfs redundancy list to see them. Restore them from a backup, or bring the missing disks back online."

      - alert: CallFSFilesUnreadable
        expr: max by (job) (callfs_files_unreadable) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} files are unreadable"
          description: "Run callfs redundancy status, and start the nodes that are down."

      - alert: CallFSFilesAtRisk
        expr: max by (job) (callfs_files_at_risk) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} files would not survive another failure"
          description: "Run callfs redundancy status. Start or replace the nodes that are down, or free up space."

      - alert: CallFSFilesBelowTarget
        expr: max by (job) (callfs_files_below_target) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} files have less redundancy than their policy asks for"
          description: "Run callfs redundancy status. Start or replace the nodes that are down, or free up space."

      - alert: CallFSFilesUnprotected
        expr: max by (job) (callfs_files_unprotected) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} files have one copy and no storage policy"
          description: "Run callfs policy set / --survive 1 to replicate them, or --survive 0 to accept single copies."

      - alert: CallFSRedundancyUnknown
        expr: callfs_redundancy_incomplete > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't assess all files"
          description: "Run callfs redundancy status to see the cause."

      - alert: CallFSPeerAway
        expr: callfs_peer_breaker_state > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't reach {{ $labels.peer }}"
          description: "Files on that node are unreadable unless they have a replica. Run callfs doctor to check all nodes."

      - alert: CallFSNoRaftLeader
        expr: callfs_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no Raft leader"
          description: "Run callfs cluster status to see which nodes are unavailable."

      - alert: CallFSCertificateEnds
        expr: >-
          callfs_server_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or callfs_raft_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or callfs_peer_authority_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within two weeks"
          description: "Install a new certificate, then run systemctl reload callfs."

      - alert: CallFSCertificateNotRenewed
        # CallFSAlarm warns about every failure. This rule escalates once little time is left.
        expr: callfs_acme_failing > 0 and callfs_acme_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot get a certificate, and has none that lasts two more weeks"
          description: "Run callfs status to see the cause. After you fix it, run systemctl reload callfs."

      - alert: CallFSLogLost
        expr: increase(callfs_log_events_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log events"
          description: "The log consumer is too slow, or the log's disk is full."
