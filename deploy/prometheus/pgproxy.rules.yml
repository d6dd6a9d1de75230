# Prometheus alerts for a pgproxy cluster. List this file under rule_files in prometheus.yml. All members report the same
# cluster-wide problems, so the alerts work as long as one member can be scraped. Otherwise PgproxyDown fires. The label
# `cluster` exists only if the configuration has a clusters section. Use one job for each set of members.
groups:
  - name: pgproxy
    rules:
      # A job or target counts as pgproxy's if it has exported pgproxy's metrics within the last day, or if the name of
      # the job contains "pgproxy".
      - alert: PgproxyDown
        expr: >-
          group by (job) (last_over_time(pgproxy_watchdog_quorum[1d]) or up{job=~".*pgproxy.*"})
          unless on (job) pgproxy_watchdog_quorum
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No pgproxy of the job {{ $labels.job }} can be scraped, so no other alert can fire"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#down
      - alert: PgproxyMemberDown
        expr: >-
          up == 0
          and on (job, instance) (last_over_time(pgproxy_watchdog_quorum[1d]) or up{job=~".*pgproxy.*"})
          and on (job) pgproxy_watchdog_quorum
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "pgproxy on {{ $labels.instance }} cannot be scraped"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#member-down
      - alert: PgproxyWritesUnavailable
        expr: max by (job, cluster) (pgproxy_writes_available) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Clients cannot write; pgproxy status shows the cause"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/troubleshooting.md#the-first-line-of-status
      # Generated from internal/cluster/diagnosis/kinds.go by `make docs`.
      - alert: PgproxyNotReplaced
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="not_replaced"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The primary {{ $labels.backend }} has failed and no standby was promoted"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#not_replaced
      - alert: PgproxyNotAdopted
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="not_adopted"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The primary {{ $labels.backend }} gets no writes until an operator adopts it"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#not_adopted
      - alert: PgproxyWritesFail
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="writes_fail"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Writes fail on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#writes_fail
      - alert: PgproxyCommitsWait
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="commits_wait"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Commits on {{ $labels.backend }} wait for a missing synchronous standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#commits_wait
      - alert: PgproxyCommitsWouldWait
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="commits_would_wait"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Commits on {{ $labels.backend }} would wait for a missing synchronous standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#commits_would_wait
      - alert: PgproxyAddressUnavailable
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="address_unavailable"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Clients cannot connect to a virtual IP"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#address_unavailable
      - alert: PgproxyCannotServe
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="cannot_serve"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot serve clients"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#cannot_serve
      - alert: PgproxyCertificateRejected
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="certificate_rejected"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A certificate for {{ $labels.backend }}{{ $labels.member }} fails verification"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#certificate_rejected
      - alert: PgproxyPatroni
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="patroni"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot reach a Patroni, or finds no leader"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#patroni
      - alert: PgproxyRecoverySignal
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="recovery_signal"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A backup tool may have overwritten the files of the primary {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#recovery_signal
      - alert: PgproxySplitBrain
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="split_brain"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The DRBD disk of {{ $labels.backend }} has a split brain"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#split_brain
      - alert: PgproxyDiskBehind
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="disk_behind"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The DRBD disk of {{ $labels.backend }} is out of date, so the server cannot move there"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#disk_behind
      - alert: PgproxyDiskAside
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="disk_aside"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby has replaced the DRBD server, and the disk of {{ $labels.backend }} is unused"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#disk_aside
      - alert: PgproxyCommitsKept
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="commits_kept"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is quarantined with commits that the cluster lacks"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#commits_kept
      - alert: PgproxyDamaged
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="damaged"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} has returned damaged data"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#damaged
      - alert: PgproxyImpostor
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="impostor"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "An unknown server streams from {{ $labels.backend }} with the slot or the name of a standby"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#impostor
      - alert: PgproxyGuaranteeVoid
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="guarantee_void"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Commits on {{ $labels.backend }} do not wait for a standby although failover.synchronous is on"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#guarantee_void
      - alert: PgproxyUnprotected
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="unprotected"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No synchronous standby protects the writes on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#unprotected
      - alert: PgproxySiteUnprotected
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="site_unprotected"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No other site protects the writes on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#site_unprotected
      - alert: PgproxyStrictSuspended
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="strict_suspended"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A takeover or an upgrade has suspended strict replication"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#strict_suspended
      - alert: PgproxyTwoHostsUnready
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="two_hosts_unready"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} could not continue if the other host failed"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#two_hosts_unready
      - alert: PgproxySiteMajority
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="site_majority"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A site without the primary has the majority of the members"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#site_majority
      - alert: PgproxySiteMissing
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="site_missing"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} has no site"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#site_missing
      - alert: PgproxySitesTooSmall
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="sites_too_small"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A cluster with sites has only two members"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#sites_too_small
      - alert: PgproxyKeysDiffer
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="keys_differ"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} runs with other failover settings than the other members"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#keys_differ
      - alert: PgproxySynchronousNotInEffect
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="synchronous_not_in_effect"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "failover.synchronous is configured but not in effect on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#synchronous_not_in_effect
      - alert: PgproxyNoCarrier
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="no_carrier"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A network interface of {{ $labels.member }} has no carrier"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#no_carrier
      - alert: PgproxyGatewayUnreachable
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="gateway_unreachable"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} does not reach its gateway"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#gateway_unreachable
      - alert: PgproxyAddressUnrouted
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="address_unrouted"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot answer the clients of a virtual IP"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#address_unrouted
      - alert: PgproxyNameUnresolved
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="name_unresolved"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot resolve the name of a member or a server"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#name_unresolved
      - alert: PgproxyConnectionsBlocked
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="connections_blocked"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot open a new connection to another host"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#connections_blocked
      - alert: PgproxyLargePacketsLost
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="large_packets_lost"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot exchange large packets with another host"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#large_packets_lost
      - alert: PgproxyNoFreePorts
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="no_free_ports"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The host of {{ $labels.member }} has no free local port"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#no_free_ports
      - alert: PgproxyFewDescriptors
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="few_descriptors"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is short of file descriptors"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#few_descriptors
      - alert: PgproxyLinkDown
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="link_down"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} does not reach an address of another member"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#link_down
      - alert: PgproxyLoopStalled
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="loop_stalled"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "An event loop of {{ $labels.member }} stalled and delayed its clients"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#loop_stalled
      - alert: PgproxyRecoveryWaits
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="recovery_waits"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} cannot be rebuilt"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#recovery_waits
      - alert: PgproxyFileFaulty
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="file_faulty"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The configuration file of {{ $labels.member }} has an error and was not loaded"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#file_faulty
      - alert: PgproxyLoginRefused
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="login_refused"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} rejects the monitor role"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#login_refused
      - alert: PgproxyNoAuthQuery
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="no_auth_query"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No client can log in through {{ $labels.member }}, because the auth query fails"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#no_auth_query
      - alert: PgproxyAgentLockedOut
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="agent_locked_out"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} rejects the login of its own agent"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#agent_locked_out
      - alert: PgproxyMembersNotAdmitted
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="members_not_admitted"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot update the members in pg_hba.conf"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#members_not_admitted
      - alert: PgproxyWrongBoot
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="wrong_boot"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "systemd would start the wrong units at the next boot of {{ $labels.member }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#wrong_boot
      - alert: PgproxyServerOutdated
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="server_outdated"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL on {{ $labels.backend }} needs a restart after an update"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#server_outdated
      - alert: PgproxyNotReady
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="not_ready"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is not ready for a failover or a restart"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#not_ready
      - alert: PgproxyNotStreaming
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="not_streaming"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} does not stream from the primary"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#not_streaming
      - alert: PgproxyNotReplaying
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="not_replaying"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} does not replay WAL"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#not_replaying
      - alert: PgproxySettingRejected
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="setting_rejected"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} has rejected a shared setting"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#setting_rejected
      - alert: PgproxyWalGivenUp
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="wal_given_up"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "The primary has given up the WAL for {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#wal_given_up
      - alert: PgproxySpaceHeld
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="space_held"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Old data or WAL takes up the remaining space of {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#space_held
      - alert: PgproxyCollationChanged
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="collation_changed"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The indexes on {{ $labels.backend }} were built with another collation version"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#collation_changed
      - alert: PgproxyPrimaryLacks
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="primary_lacks"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The host of the primary {{ $labels.backend }} lacks something that a database uses"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#primary_lacks
      - alert: PgproxyHostDiffers
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="host_differs"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The host of {{ $labels.backend }} does not match the databases"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#host_differs
      - alert: PgproxyExtensionMissing
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="extension_missing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The host of {{ $labels.backend }} lacks an extension that a database uses"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#extension_missing
      - alert: PgproxySlotLost
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="slot_lost"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "A logical replication slot was lost"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#slot_lost
      - alert: PgproxySlotUnprotected
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="slot_unprotected"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A failover of {{ $labels.backend }} could lose a logical replication slot"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#slot_unprotected
      - alert: PgproxyReceiverLost
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="receiver_lost"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "An external WAL receiver does not follow {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#receiver_lost
      - alert: PgproxyDiskFilling
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="disk_filling"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.backend }}{{ $labels.member }} is nearly full"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#disk_filling
      - alert: PgproxyArchiveHole
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="archive_hole"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The WAL archive may have a gap: take a new base backup"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#archive_hole
      - alert: PgproxyForeignTimeline
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="foreign_timeline"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The WAL archive has a timeline that does not belong to the cluster"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#foreign_timeline
      - alert: PgproxyArchiveBacklog
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="archive_backlog"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} has WAL of an earlier timeline that is not archived"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#archive_backlog
      - alert: PgproxyArchiveFails
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="archive_fails"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "WAL archiving fails on {{ $labels.backend }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#archive_fails
      - alert: PgproxyArchiveLate
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="archive_late"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "WAL archiving on {{ $labels.backend }} is falling behind"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#archive_late
      - alert: PgproxyHookFailing
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="hook_failing"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} cannot deliver events to a hook"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#hook_failing
      - alert: PgproxyCertificateExpires
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="certificate_expires"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A certificate for {{ $labels.backend }}{{ $labels.member }} is about to expire"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#certificate_expires
      - alert: PgproxyPaused
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="paused"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Writes are paused for longer than expected"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#paused
      - alert: PgproxyFailoverOff
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="failover_off"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover is off for longer than expected"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#failover_off
      - alert: PgproxyDetached
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="detached"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is detached for longer than expected"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#detached
      - alert: PgproxyUnprepared
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="unprepared"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} is missing a prerequisite for failover"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#unprepared
      - alert: PgproxyDurability
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="durability"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "Settings on {{ $labels.backend }} exempt some commits from synchronous replication"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#durability
      - alert: PgproxyCommandLine
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="command_line"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "The command line of {{ $labels.backend }} overrides its configuration files"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#command_line
      - alert: PgproxyNeedsRestart
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="needs_restart"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "pgproxy on {{ $labels.member }} needs a restart to apply its configuration"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#needs_restart
      - alert: PgproxyServerNeedsRestart
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="server_needs_restart"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "PostgreSQL on {{ $labels.backend }} needs a restart to apply its settings"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#server_needs_restart
      - alert: PgproxySettingsDiffer
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="settings_differ"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} runs with other settings than the primary"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#settings_differ
      - alert: PgproxyDelayedFeedback
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="delayed_feedback"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "the delayed standby {{ $labels.backend }} holds back vacuum"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#delayed_feedback
      - alert: PgproxyMembersDiffer
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="members_differ"}) >= 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.member }} runs with another configuration than other members"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#members_differ
      - alert: PgproxyAddressDetour
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="address_detour"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.member }} answers the clients of a virtual IP through another interface"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#address_detour
      - alert: PgproxyStandbyLags
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="standby_lags"}) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} stays too far behind to serve reads"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#standby_lags
      - alert: PgproxyResultsDiffer
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="results_differ"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} is excluded from reads because its results could differ"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#results_differ
      - alert: PgproxyNoReaders
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="no_readers"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "All reads go to the primary {{ $labels.backend }} because no standby is available"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#no_readers
      - alert: PgproxyServerFull
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="server_full"}) >= 0
        labels: {severity: warning}
        annotations:
          summary: "The primary or a database was full and has refused clients"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#server_full
      - alert: PgproxySynchronousChanged
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="synchronous_changed"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "synchronous_standby_names on {{ $labels.backend }} was changed outside pgproxy"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#synchronous_changed
      - alert: PgproxyPatroniPaused
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="patroni_paused"}) >= 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Patroni has been paused for an hour"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#patroni_paused
      - alert: PgproxySlow
        expr: max by (job, cluster, backend, member) (pgproxy_problem{kind="slow"}) >= 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.backend }} responds slowly"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#slow
      - alert: PgproxyNeedsAttention
        expr: max by (job, cluster, kind, backend, member) (pgproxy_problem{kind=~"no_primary|restore|operation_late|crash_recovery|work_stalled|replay_slow|vacuum_held|site_spelling|member_lost|often_silent|agent|node_down|node_quarantined|no_interface|configuration"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "pgproxy status reports a problem of the kind {{ $labels.kind }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#{{ $labels.kind }}
      # End of the generated alerts.
      # Only the leader counts a change of the primary. The kind "external" is a promotion by another tool.
      - alert: PgproxyFailover
        expr: sum by (job, cluster) (increase(pgproxy_failovers_total{kind!="switchover"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A standby has replaced the primary; pgproxy history shows why"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#failover
      - alert: PgproxyEventNotDelivered
        expr: increase(pgproxy_event_deliveries_total{outcome="given_up"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has given up delivering an event to {{ $labels.hook }}"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#event-not-delivered
      - alert: PgproxyNoQuorum
        expr: pgproxy_watchdog_quorum == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of the members"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/troubleshooting.md#no-majority
      - alert: PgproxyAddressNotHeld
        expr: sum by (job, address) (pgproxy_vip_held) != 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.address }} is not held by exactly one member"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#address-not-held
      - alert: PgproxyServerLost
        expr: min by (job, cluster, backend) (pgproxy_backend_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} is down"
          runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#server-lost
