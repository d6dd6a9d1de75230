# For `promtool test rules`.
rule_files: [pgproxy.rules.yml]
evaluation_interval: 30s
tests:
  - name: what all members say is one alert
    interval: 1m
    input_series:
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="writes_fail", backend="h1"}', values: 1x20}
      - {series: 'pgproxy_problem{job="pg", instance="h2", kind="writes_fail", backend="h1"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 30s, alertname: PgproxyWritesFail, exp_alerts: []}
      - eval_time: 2m
        alertname: PgproxyWritesFail
        exp_alerts:
          - exp_labels: {job: pg, backend: h1, severity: critical}
            exp_annotations:
              summary: Writes fail on h1
              runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#writes_fail

  - name: a healthy cluster does not hide the outage of another one
    interval: 1m
    input_series:
      - {series: 'pgproxy_writes_available{job="pg", instance="h1", cluster="main"}', values: 1x20}
      - {series: 'pgproxy_writes_available{job="pg", instance="h1", cluster="billing"}', values: 0x20}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count by (alertname, cluster) (ALERTS)', exp_samples: [{labels: '{alertname="PgproxyWritesUnavailable", cluster="billing"}', value: 1}]}

  - name: an order is one when it is older than expected
    interval: 1m
    input_series:
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="detached", backend="h3"}', values: 0x119 1x10}
    alert_rule_test:
      - {eval_time: 119m, alertname: PgproxyDetached, exp_alerts: []}
      - eval_time: 120m
        alertname: PgproxyDetached
        exp_alerts:
          - exp_labels: {job: pg, backend: h3, severity: warning}
            exp_annotations:
              summary: "h3 is detached for longer than expected"
              runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#detached

  - name: a failover fires at once and for ten minutes, but a switchover does not
    interval: 1m
    input_series:
      - {series: 'pgproxy_failovers_total{job="pg", instance="h1", kind="failover"}', values: 0x4 stale}
      - {series: 'pgproxy_failovers_total{job="pg", instance="h2", kind="failover"}', values: 0x4 1x30}
      - {series: 'pgproxy_failovers_total{job="pg", instance="h2", kind="switchover"}', values: 0x19 1x15}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count by (alertname) (ALERTS)', exp_samples: []}
      - {eval_time: 5m, expr: 'count by (alertname) (ALERTS{alertstate="firing"})', exp_samples: [{labels: '{alertname="PgproxyFailover"}', value: 1}]}
      - {eval_time: 21m, expr: 'count by (alertname) (ALERTS)', exp_samples: []}

  - name: an event that was given up fires, but a retry does not
    interval: 1m
    input_series:
      - {series: 'pgproxy_event_deliveries_total{job="pg", instance="h1", hook="on_event[0]", outcome="retried"}', values: 0+1x10}
      - {series: 'pgproxy_event_deliveries_total{job="pg", instance="h1", hook="on_event[0]", outcome="given_up"}', values: 0x4 1x5}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count by (alertname) (ALERTS)', exp_samples: []}
      - {eval_time: 5m, expr: 'count by (alertname) (ALERTS)', exp_samples: [{labels: '{alertname="PgproxyEventNotDelivered"}', value: 1}]}

  - name: a note that stays
    interval: 1m
    input_series:
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="unprepared", backend="h2"}', values: 0x120}
    alert_rule_test:
      - {eval_time: 59m, alertname: PgproxyUnprepared, exp_alerts: []}
      - eval_time: 61m
        alertname: PgproxyUnprepared
        exp_alerts:
          - exp_labels: {job: pg, backend: h2, severity: info}
            exp_annotations:
              summary: h2 is missing a prerequisite for failover
              runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#unprepared

  - name: the alerts keep their names and labels
    interval: 1m
    input_series:
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="not_replaced", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="not_adopted", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="writes_fail", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="commits_wait", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="address_unavailable", backend=""}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="no_carrier", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="gateway_unreachable", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="link_down", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="cannot_serve", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="patroni", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="no_auth_query", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="patroni_paused", backend=""}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="synchronous_not_in_effect", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="member_lost", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="loop_stalled", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_writes_available{job="pg", instance="h1"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="recovery_waits", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="split_brain", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="disk_behind", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="disk_aside", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="unprotected", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="strict_suspended", backend=""}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="two_hosts_unready", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="synchronous_changed", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="file_faulty", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="keys_differ", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="login_refused", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="agent_locked_out", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="not_streaming", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="not_replaying", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="receiver_lost", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="disk_filling", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="impostor", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="guarantee_void", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="durability", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="archive_hole", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="archive_backlog", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="command_line", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="settings_differ", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="archive_fails", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="archive_late", backend="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="certificate_expires", backend="", member="h2"}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="unprepared", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="needs_restart", backend="", member="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="server_needs_restart", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="no_readers", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="slow", backend="h2"}', values: 0x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="paused", backend=""}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="failover_off", backend=""}', values: 1x90}
      - {series: 'pgproxy_problem{job="pg", instance="h1", kind="detached", backend="h2"}', values: 1x90}
    promql_expr_test:
      - eval_time: 70m
        expr: count by (alertname, backend, member, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="PgproxyAddressUnavailable", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyNotAdopted", backend="h2", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyNoCarrier", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyGatewayUnreachable", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyLinkDown", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyCannotServe", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyPatroni", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyNoAuthQuery", member="h2", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyPatroniPaused", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyLoopStalled", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyNeedsAttention", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxySynchronousNotInEffect", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyWritesUnavailable", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyAgentLockedOut", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyImpostor", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyGuaranteeVoid", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyDurability", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyArchiveHole", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyArchiveBacklog", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyCommandLine", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxySettingsDiffer", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyArchiveFails", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyArchiveLate", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyCertificateExpires", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyCommitsWait", backend="h2", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyDetached", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyDiskAside", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyDiskBehind", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyDiskFilling", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyFailoverOff", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyFileFaulty", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyLoginRefused", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyNeedsRestart", member="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyNoReaders", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyNotReplaced", backend="h2", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyNotReplaying", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyNotStreaming", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyPaused", severity="critical"}', value: 1}
          - {labels: '{alertname="PgproxyReceiverLost", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyRecoveryWaits", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyServerNeedsRestart", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxySlow", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxySplitBrain", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxySynchronousChanged", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyKeysDiffer", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyStrictSuspended", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyTwoHostsUnready", member="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyUnprepared", backend="h2", severity="info"}', value: 1}
          - {labels: '{alertname="PgproxyUnprotected", backend="h2", severity="warning"}', value: 1}
          - {labels: '{alertname="PgproxyWritesFail", backend="h2", severity="critical"}', value: 1}

  - name: the address moves, and then nobody holds it
    interval: 1m
    input_series:
      - {series: 'pgproxy_vip_held{job="pg", instance="h1", address="10.77.0.100"}', values: 1 1 0x20}
      - {series: 'pgproxy_vip_held{job="pg", instance="h2", address="10.77.0.100"}', values: 0 0 1 1 1 0x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: PgproxyAddressNotHeld, exp_alerts: []}
      - eval_time: 6m
        alertname: PgproxyAddressNotHeld
        exp_alerts:
          - exp_labels: {job: pg, address: 10.77.0.100, severity: critical}
            exp_annotations:
              summary: 10.77.0.100 is not held by exactly one member
              runbook_url: https://github.com/pgproxy/pgproxy/blob/main/docs/problems.md#address-not-held

  - name: one member stops, and then the last target vanishes; other programs are ignored
    interval: 1m
    input_series:
      - {series: 'up{job="pg", instance="h1"}', values: 1x4 0x20}
      - {series: 'pgproxy_watchdog_quorum{job="pg", instance="h1"}', values: 1x4 stale}
      - {series: 'up{job="pg", instance="h2"}', values: 1x14 stale}
      - {series: 'pgproxy_watchdog_quorum{job="pg", instance="h2"}', values: 1x14 stale}
      - {series: 'up{job="pg", instance="other"}', values: 0x25}
      - {series: 'up{job="node", instance="h1"}', values: 0x25}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count(ALERTS)', exp_samples: []}
      - eval_time: 11m
        expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PgproxyMemberDown", job="pg", instance="h1"}', value: 1}]
      - eval_time: 17m
        expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PgproxyDown", job="pg"}', value: 1}]

  - name: a pgproxy that has never started is recognized by the name of its job
    interval: 1m
    input_series:
      - {series: 'up{job="pgproxy", instance="h1"}', values: 0x5}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count by (alertname) (ALERTS{alertstate="firing"})', exp_samples: [{labels: '{alertname="PgproxyDown"}', value: 1}]}

  - name: a healthy cluster
    interval: 1m
    input_series:
      - {series: 'pgproxy_vip_held{job="pg", instance="h1", address="10.77.0.100"}', values: 1x20}
      - {series: 'pgproxy_watchdog_quorum{job="pg", instance="h1"}', values: 1x20}
      - {series: 'pgproxy_backend_up{job="pg", instance="h1", backend="h1"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS)', exp_samples: []}
