balance:
  repeatable_read: balanced
  mode: session
  consistency: eventual
  max_lag: 0
  transactions: until_write
  read_functions: [now_utc]
  write_functions: ["Audit"]
  session_functions: [run_maintenance]
  primary_patterns: ['(?i)from\s+queue']
  redirects:
    - {user: "report_.*", to: standby}
    - {database: billing, application: psql, to: h1}
    - {to: primary}
  catalog_refresh: 5m
  cache_size: 65536
backends:
  - {name: h1, address: "h1:5432"}
