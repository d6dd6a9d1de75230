# Alerts for a cluster of pgproxy: for rule_files of prometheus.yml. All members say the same of the cluster, so one that answers is
# enough. `pgproxy status` says more, and what to do is in the manual.
groups:
  - name: pgproxy
    rules:
      - alert: PgproxyWritesUnavailable
        expr: max by (job) (pgproxy_writes_available) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "clients cannot write; the first line of pgproxy status says why"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNotReplaced
        expr: max by (job, backend) (pgproxy_problem{kind="not_replaced"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.backend }} is lost, and nobody takes its place"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyWritesFail
        expr: max by (job, backend) (pgproxy_problem{kind="writes_fail"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no client can write on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyCommitsWait
        expr: max by (job, backend) (pgproxy_problem{kind="commits_wait"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "commits on {{ $labels.backend }} wait for a synchronous standby that is not there"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyAddressUnavailable
        expr: max by (job) (pgproxy_problem{kind="address_unavailable"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "clients cannot connect to a virtual IP"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyCannotServe
        expr: max by (job, member) (pgproxy_problem{kind="cannot_serve"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot serve clients through a fault of its own"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxySynchronousNotInEffect
        expr: max by (job, backend) (pgproxy_problem{kind="synchronous_not_in_effect"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "failover.synchronous is configured, and commits on {{ $labels.backend }} wait for no standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyLoopStalled
        expr: max by (job, member) (pgproxy_problem{kind="loop_stalled"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "an event loop of {{ $labels.member }} has kept its clients waiting"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNeedsAttention
        expr: max by (job, kind, backend, member) (pgproxy_problem{kind=~"no_primary|operation_late|node_down|node_quarantined|agent|member_lost|configuration"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "pgproxy status has a problem of the kind {{ $labels.kind }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxySplitBrain
        expr: max by (job, backend) (pgproxy_problem{kind="split_brain"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} and the other host of its disk have written without each other"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/drbd.md#split-brain
      - alert: PgproxyDiskBehind
        expr: max by (job, backend) (pgproxy_problem{kind="disk_behind"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.backend }} lacks what was written, and the server cannot do without the other host"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyDiskAside
        expr: max by (job, backend) (pgproxy_problem{kind="disk_aside"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a standby has taken the place of the server on two hosts, and the disk of {{ $labels.backend }} is not used"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/drbd.md#back-to-the-two-hosts
      - alert: PgproxyUnprotected
        expr: max by (job, backend) (pgproxy_problem{kind="unprotected"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "writes on {{ $labels.backend }} are on no synchronous standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyRecoveryWaits
        expr: max by (job, backend) (pgproxy_problem{kind="recovery_waits"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} cannot be copied anew"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyFileFaulty
        expr: max by (job, member) (pgproxy_problem{kind="file_faulty"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the configuration file of {{ $labels.member }} has a fault, the old one is in force"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyLoginRefused
        expr: max by (job, backend) (pgproxy_problem{kind="login_refused"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} refuses pgproxy's monitor"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyAgentLockedOut
        expr: max by (job, backend) (pgproxy_problem{kind="agent_locked_out"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} does not let the pgproxy of its own host in"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNotStreaming
        expr: max by (job, backend) (pgproxy_problem{kind="not_streaming"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} does not stream from the primary"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNotReplaying
        expr: max by (job, backend) (pgproxy_problem{kind="not_replaying"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} does not replay its log"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyReceiverLost
        expr: max by (job, backend) (pgproxy_problem{kind="receiver_lost"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a receiver outside of the cluster does not follow {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyDiskFilling
        expr: max by (job, backend, member) (pgproxy_problem{kind="disk_filling"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.backend }}{{ $labels.member }} is nearly full"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyImpostor
        expr: max by (job, backend) (pgproxy_problem{kind="impostor"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "an unknown server streams from {{ $labels.backend }} with the slot or the name of a standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyGuaranteeVoid
        expr: max by (job, backend) (pgproxy_problem{kind="guarantee_void"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "commits on {{ $labels.backend }} do not wait for a standby although failover.synchronous is on"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyDurability
        expr: max by (job, backend) (pgproxy_problem{kind="durability"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "settings on {{ $labels.backend }} exempt some commits from synchronous replication"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyArchiveHole
        expr: max by (job, backend) (pgproxy_problem{kind="archive_hole"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the WAL archive may have a hole: take a new base backup"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyArchiveBacklog
        expr: max by (job, backend) (pgproxy_problem{kind="archive_backlog"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} has WAL of an earlier timeline that is not archived"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyCommandLine
        expr: max by (job, backend) (pgproxy_problem{kind="command_line"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "the command line of {{ $labels.backend }} overrides its configuration files"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyArchiveFails
        expr: max by (job, backend) (pgproxy_problem{kind="archive_fails"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the log of {{ $labels.backend }} is not archived"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyArchiveLate
        expr: max by (job, backend) (pgproxy_problem{kind="archive_late"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the archive of {{ $labels.backend }} is too slow for its log"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyCertificateExpires
        expr: max by (job, member) (pgproxy_problem{kind="certificate_expires"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.member }} is about to expire"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyUnprepared
        expr: max by (job, backend) (pgproxy_problem{kind="unprepared"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} lacks something that a failover needs"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNeedsRestart
        expr: max by (job, member) (pgproxy_problem{kind="needs_restart"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "pgproxy on {{ $labels.member }} has to be restarted for a part of its configuration"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyServerNeedsRestart
        expr: max by (job, backend) (pgproxy_problem{kind="server_needs_restart"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "PostgreSQL on {{ $labels.backend }} has to be restarted for a part of its settings"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNoReaders
        expr: max by (job, backend) (pgproxy_problem{kind="no_readers"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "no standby takes reads from {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxySynchronousChanged
        expr: max by (job, backend) (pgproxy_problem{kind="synchronous_changed"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "somebody else sets synchronous_standby_names on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxySlow
        expr: max by (job, backend) (pgproxy_problem{kind="slow"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} answers late"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyPaused
        expr: max by (job) (pgproxy_problem{kind="paused"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "nobody can write: the pause may have been forgotten"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyFailoverOff
        expr: max by (job) (pgproxy_problem{kind="failover_off"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "failover is off: that may have been forgotten"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyDetached
        expr: max by (job, backend) (pgproxy_problem{kind="detached"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is detached: that may have been forgotten"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#what-is-wrong
      - alert: PgproxyNoQuorum
        expr: pgproxy_watchdog_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is cut off, or the majority of the members is gone"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#events-alarms-metrics
      - alert: PgproxyAddressNotHeld
        expr: sum by (job, address) (pgproxy_vip_held) != 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} is not held by one member"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#events-alarms-metrics
      - alert: PgproxyServerLost
        expr: min by (job, backend) (pgproxy_backend_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is lost"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/operations.md#events-alarms-metrics
