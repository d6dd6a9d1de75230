# This file lists every configuration key with its default, meaning and range. Lines that begin
# with "# " are explanations. Lines that begin with "#" and no space are settings that are
# commented out: examples, or sections that are off by default.
#
# Only `backends` or `clusters` is required. The smallest useful file is:
#
#     backends:
#       - {name: h1, address: "10.77.0.11:5432"}
#     monitor: {password_file: /etc/pgproxy/monitor.password}
#
# An unknown key, a wrong type or a value out of range is an error. `pgproxy check -c FILE`
# reports the errors with their line numbers.
#
# Durations have a unit, as in `500ms`, `10s` or `1m30s`. Relative paths start at the directory of
# the configuration file. Addresses have the form `host:port`, or `[::1]:5432` for IPv6. The host
# `*` means all local addresses. Put addresses in quotes, because `*` has a special meaning in
# YAML.
#
# Secrets are stored in separate files. A secret file has mode 0600, or 0640 if root owns it. It
# contains one line, unless the description of its key says otherwise.

# The name of this member: up to 63 letters, digits, dots, dashes and underscores, beginning with
# a letter or digit. The default is the host name.
#name: h2

# The data center of this member, such as `east`. Sites take effect when every member has one.
site: ""

# The directory in which pgproxy stores the Raft log, the cluster state and the agent's files.
# This is not PostgreSQL's data directory.
data_dir: /var/lib/pgproxy

# Client connections.
listen:
  # The TCP address for clients. If it is empty, `unix_socket_dir` must be set. With port 0, the
  # system chooses a free port.
  address: "*:9999"
  # A second TCP address, such as `"*:9998"`, for read-only sessions, which run on the standbys.
  # Empty disables it.
  read_only: ""
  # What read-only sessions do while no standby is within `balance.max_lag`.
  # - `primary`: They run on the primary, where pgproxy rejects every statement that it cannot
  #   prove to be read-only. A site that cannot reach the primary uses its lagging standbys.
  # - `none`: They wait up to `hold.timeout` for a standby.
  read_only_fallback: primary
  # The directory of a Unix socket for clients. The socket is named `.s.PGSQL.PORT`, with the port
  # of `address`, or 9999 if that is empty. Empty disables the socket.
  unix_socket_dir: ""
  # The networks or addresses of load balancers, such as `[10.0.0.0/24]`. Their connections must
  # begin with a PROXY protocol header of version 1 or 2, and pgproxy uses the client address in
  # it. A header from any other address is refused. Every host in these networks can claim any
  # client address. On the status port (`metrics.listen`), the header is optional.
  proxy_protocol: []
  # The maximum number of concurrent client connections. Further clients are refused with SQLSTATE
  # 53300. A low limit on open files (`LimitNOFILE`) lowers this maximum. Range: 1 to 1000000.
  max_clients: 10000
  # TLS between clients and pgproxy.
  tls:
    # The certificate chain in PEM format. TLS is offered only if `cert_file` and `key_file` are
    # set, or `ca_secret_file`. pgproxy reloads the certificate and the key when they change.
    cert_file: ""
    # The private key in PEM format.
    key_file: ""
    # A file with a secret from `pgproxy keygen`, which must be the same on all members. pgproxy
    # derives the cluster's CA from it. Unless `cert_file` is set, the member issues and renews its
    # own certificate, for its host name, its addresses and the virtual IPs. `pgproxy ca` prints the
    # CA's certificate, and that of a second secret on the next line.
    ca_secret_file: ""
    # Further host names and IP addresses for the certificate from `ca_secret_file`, such as the DNS
    # name of the virtual IP or the address of a load balancer.
    names: []
    # The certificate authorities, in PEM format, for verifying client certificates (HBA method
    # `cert` and option `clientcert`). If it is empty, pgproxy does not request client
    # certificates.
    client_ca_file: ""
    # Whether clients use TLS.
    # - `disable`: TLS is not offered.
    # - `allow`: The client chooses.
    # - `require`: TCP connections without TLS are refused.
    mode: allow
  # Limits on connections that have not authenticated yet.
  startup:
    # The time that a client has to complete authentication. Range: 100ms to 10m.
    timeout: 1m
    # The maximum number of unauthenticated connections. At this limit, new connections wait, and
    # pgproxy closes the oldest one from the IP address that has the most, unless TLS handshakes
    # are waiting for CPU time. Range: 1 to 1000000.
    max_half_open: 1000
  # TCP keepalives on client and server connections. A connection is closed when its peer has not
  # responded for `idle` plus `count` times `interval`, even if data is waiting to be acknowledged.
  keepalive:
    # The idle time before the first keepalive packet, in whole seconds. Range: 1s to 9h.
    idle: 1m
    # The time between keepalive packets, in whole seconds. Range: 1s to 9h.
    interval: 10s
    # The number of unanswered keepalive packets after which the connection is closed. Range: 1 to
    # 127.
    count: 3
  # What happens to a session that has run LISTEN when its server fails.
  # - `close`: The session is closed, so the client knows that it may have missed notifications.
  # - `keep`: pgproxy repeats the LISTEN on the new primary.
  on_failover: close
  # The kernel interface for network I/O. The pgproxy log shows which one is in use.
  # - `io_uring`: One system call serves many connections. It needs Linux 5.19.
  # - `epoll`: Each read and write is a separate system call.
  # - `auto`: Use io_uring if the kernel allows it, and epoll otherwise. Most containers forbid
  #   io_uring.
  driver: auto
  # The most event loops that serve clients. Each uses at most one CPU. pgproxy begins with one,
  # doubles their number when one is busy, and reduces it after five calm seconds. It never uses
  # more loops than CPUs. Range: 0 to 64; 0 means one loop for every two CPUs.
  loops: 0
  # The time that running transactions get to finish when pgproxy shuts down. `pgproxy vip move`
  # also waits this long, but at most 15s. Range: 0 to 24h.
  drain: 10s

# Client authentication.
auth:
  # A file with rules in the syntax of PostgreSQL 16's `pg_hba.conf`. If it is empty, built-in
  # rules apply. They require scram-sha-256, and reject physical replication and pgproxy's own
  # roles. They admit superusers, replication roles and roles that can look up passwords only from
  # the local host, and other roles from the networks of the members' hosts and from `networks`.
  hba_file: ""
  # Further networks or addresses from which the built-in rules admit clients, such as
  # `[10.2.0.0/16]`, or `[all]`. Other rules use them only in lines with the address
  # `auth.networks`, which `pgproxy init` writes.
  networks: []
  # A file with user name maps in the syntax of `pg_ident.conf`, for the HBA option `map`.
  ident_file: ""
  # The query that looks up a password verifier. It runs as the monitor role, with the user name
  # as `$1`. It must return the name, the verifier, whether the role can log in, and the expiry
  # time of the password. If it is empty, pgproxy calls the function that `pgproxy setup-sql`
  # creates.
  query: ""
  # The database in which a custom `query` runs. Empty means `monitor.database`.
  database: ""
  # How long a cached verifier may be used while the primary is unreachable. While the primary is
  # reachable, logins use role data that is at most 200 ms old. Range: 0 to 24h; with 0, every
  # login queries the server.
  cache: 10s
  # A secret file in the format of PgBouncer's `auth_file`. Each line is `"user" "password"`, with
  # a SCRAM verifier, an md5 hash or a plaintext password. The listed users are authenticated from
  # this file, without the auth query. A reload reads the file again.
  user_file: ""
  # Whether only the users in `user_file` can log in. pgproxy then never runs the auth query.
  user_file_only: false
  # A secret file in the syntax of `.pgpass`, with passwords for logging in to the servers. It is
  # needed for clients that authenticate with `trust`, `cert` or `peer`, and with `ldap` if the
  # servers use different passwords.
  password_file: ""
  # The roles that may run PgBouncer's SHOW commands in the virtual database `pgbouncer`. If the
  # servers have a real database of that name, clients reach that one instead.
  stats_users: []

# The PostgreSQL servers of the cluster `main`. At least one is required, unless the file has
# `clusters` or `failover.mode: patroni`. Each entry has these keys:
# - `name`: A unique name of up to 63 letters, digits, dots, dashes and underscores, beginning
#   with a letter or digit. `primary` and `standby` are reserved. Names that differ only in case
#   prevent synchronous replication.
# - `address`: A unique `host:port`. The host can be the directory of a Unix socket.
# - `replication_address`: A unique `host:port` of the same server on a network for replication.
#   The agents of the other servers use it for streaming, pg_rewind and pg_basebackup. Clients and
#   health checks always use `address`, which is also the default.
# - `weight`: This server's share of the reads, relative to the other servers. A server with
#   weight 0 gets only the reads that no other server can answer. Range: 0 to 1000000; default 1.
# - `max_connections`: The maximum number of connections from this member to the server, for all
#   pools together. Range: 0 to 262143; the default, 0, means no limit.
# - `agent`: The name of the member on the server's host. Without it, pgproxy does not manage the
#   server.
# - `failover_priority`: Among standbys that have the same WAL and are otherwise equally suitable
#   (docs/failover.md), a failover promotes the one with the highest priority. The synchronous
#   role and the read address return to the standby with the highest priority. A server with
#   priority 0 is never promoted automatically, and is synchronous only as a last resort of
#   `strict`. It serves reads and follows the primary. Range: 0 to 1000; default 1.
# - `synchronous`: Set it to `false` to keep `failover.synchronous` from choosing this server. It
#   can still be promoted. The default is `true`.
# - `storage`: Set it to `drbd` if the server can run on either of two hosts that share a DRBD
#   disk.
# - `hosts`: With `storage`, the `address`, `replication_address` and `agent` of each of the two
#   hosts. Commands and metrics refer to such a host by the name of its agent.
backends:
  - {name: h1, address: "127.0.0.1:5432", weight: 1}
  #- {name: h3, address: "10.77.0.13:5432", weight: 1, max_connections: 200, agent: h3,
     #replication_address: "10.78.0.13:5432", failover_priority: 1, synchronous: true}
  #- name: db
    #storage: drbd
    #hosts:
      #- {agent: h2, address: "10.77.0.12:5432"}
      #- {agent: h4, address: "10.77.0.14:5432", replication_address: "10.78.0.14:5432"}

# TLS between pgproxy and the servers.
backend_tls:
  # `disable`, `allow`, `prefer`, `require`, `verify-ca` or `verify-full`, with the same meaning
  # as libpq's `sslmode`.
  mode: prefer
  # The certificate authorities, in PEM format, for verifying the servers' certificates.
  # `verify-ca` and `verify-full` require it. The other modes also verify if it is set, and
  # `prefer` then connects without TLS if verification fails.
  ca_file: ""
  # A client certificate in PEM format, for servers that request one. It requires `key_file`.
  cert_file: ""
  # The private key of the client certificate in PEM format.
  key_file: ""

# The PostgreSQL role that pgproxy uses for health checks, catalog queries and password lookups.
# `pgproxy setup-sql` prints the SQL that creates it.
monitor:
  # The name of the role.
  user: pgproxy
  # A secret file with the role's password. Leave it empty if the role logs in with `trust`,
  # `peer` or `cert`.
  password_file: ""
  # The database in which you ran the output of `pgproxy setup-sql`.
  database: postgres
  # The weakest authentication method that pgproxy accepts from an unverified server:
  # `scram-sha-256`, `md5` or `password`. A server is verified if `backend_tls` checks its
  # certificate or if it is reached by a Unix socket. With `md5` or `password`, a host that takes
  # over a server's address can obtain the monitor password, and then all password verifiers.
  # Empty means `scram-sha-256`.
  require_auth: ""

# Health checks. Each member probes every server over a persistent connection. To test logins too,
# the members take turns opening a new connection every ten seconds, and each member reconnects
# after a failure.
health:
  # The time between two probes of a server. Range: 10ms to 1h.
  interval: 1s
  # The timeout of one probe, including any connection and login. Range: 10ms to 1h.
  timeout: 1s
  # The number of additional probes that must fail after the first before a server is marked down.
  # Stronger evidence, such as a crash, marks it down immediately (docs/failover.md, S4). Range: 0
  # to 100.
  retries: 1

# Connection pooling. There is one pool for each combination of server, database and user.
pool:
  # When a client releases its server connection. A reload changes the mode of new sessions only.
  # - `session`: When the client disconnects.
  # - `transaction`: When its transaction ends. pgproxy recreates the session's settings and
  #   prepared statements on the next connection.
  mode: session
  # In transaction mode, the maximum number of connections in a pool. Pinned sessions can use the
  # same number again. In session mode, the maximum number of idle connections that a pool keeps.
  # Range: 0 to 100000; at least 1 in transaction mode.
  size: 50
  # If true, `size` limits all connections of a pool in session mode too. A further client waits
  # until another one disconnects, for at most `wait`.
  bounded: false
  # The number of idle connections to keep ready for each database and user that was used within
  # `idle` and `lifetime`. Range: 0 to `size`.
  min: 0
  # How long a client waits for a server connection before it gets SQLSTATE 53300. Clients are
  # served in order of arrival, unless they keep giving up. Range: 0 to 24h.
  wait: 10s
  # A server connection is closed after it has been idle for this long. Range: 1ms to 24h.
  idle: 10m
  # The maximum age of a server connection. An older connection is closed when it returns to the
  # pool. Each connection gets a lifetime that is up to 10 % shorter. Range: 0 to 8760h; 0 means
  # no limit.
  lifetime: 1h
  # The maximum number of concurrent connection attempts to one server. Range: 1 to 1000.
  # While logins on the primary keep succeeding, a client waits for its turn beyond `wait`, up to
  # `hold.timeout`.
  connects: 16
  # The maximum number of statements that pgproxy keeps prepared on one server connection. It counts
  # those of automatic preparation, and in transaction mode also the clients' own. Range: 1 to
  # 100000.
  statements: 500
  # If true, pgproxy prepares repeated reads of one row by a unique key, so that the server need not
  # parse and plan them each time (docs/automatic-preparation.md). Their plans cannot go wrong.
  prepare_by_key: true
  # Rules that make pgproxy also prepare the other reads that clients send again and again as
  # unnamed statements. They need pgproxy's event trigger. The first matching rule applies. `user`
  # and `database` are regular expressions (RE2) that must match the whole name; an omitted one
  # matches everything, so `[{}]` covers all sessions. A statement in which a regular expression of
  # `except` matches is not prepared, not even as a read by key. With `constants: true`, simple
  # queries that differ only in their values are prepared too. By default there are no rules,
  # because a prepared statement may get another plan.
  #prepare:
    #- {user: "", database: shop, constants: false, except: ["FROM events"]}
  # If true, pgproxy appends the client's IP address to `application_name`, as in `billing -
  # 10.1.2.3`. The address then appears in the server log and in `pg_stat_activity`. In session
  # mode, a server connection is then reused only by clients from the same host.
  application_name_add_host: false

# Load balancing of reads.
balance:
  # When pgproxy chooses the server for reads.
  # - `statement`: For each statement.
  # - `session`: Once for each session.
  # - `off`: Never. All statements go to the primary.
  mode: statement
  # Which writes a read on a standby must see.
  # - `cluster`: All commits, including those made through other pgproxies or directly on the
  #   primary. Each read on a standby first waits for the primary's WAL position, so reads wait
  #   while there is no primary. In a Patroni standby cluster, the default is `user`.
  # - `user`: All writes made through this member, on any connection. A session never sees older
  #   data than it has already seen.
  # - `session`: All writes by the same session.
  # - `eventual`: Only those that the standby has already replayed.
  # - `primary`: All writes, because reads go to the primary.
  consistency: cluster
  # A standby whose replication lag exceeds this time gets no reads. Range: 0 to 720h; 0 means no
  # limit.
  max_lag: 10s
  # Where the reads inside a read-write transaction run. With `primary`, the whole transaction runs
  # on the primary. With `until_write`, a READ COMMITTED transaction begins on the primary only at
  # its first statement that needs the primary. Its earlier reads run like those outside a
  # transaction: they are balanced and prepared, and need no server connection in between. They keep
  # no table locks, and now() is the time at which the transaction begins on the primary.
  transactions: primary
  # Where a read-only REPEATABLE READ transaction starts. It cannot leave a standby, so it fails
  # there with error 40001 if it later needs the primary. With `primary`, it uses a standby only if
  # the primary is down or has weight 0, or if a redirect or a hint on BEGIN asks for one. With
  # `balanced`, it follows the weights like other reads.
  repeatable_read: primary
  # Functions to treat as read-only even though they are declared volatile. Give the names without
  # a schema. Everything that such a function calls must also be read-only.
  read_functions: []
  # Functions to treat as writing even though they are declared stable or immutable.
  write_functions: []
  # Functions and procedures that you know do not change session state, although pgproxy cannot
  # prove it. Calling them neither pins the session nor causes a reset of the server connection.
  session_functions: []
  # Regular expressions (RE2). A statement that matches one of them goes to the primary.
  primary_patterns: []
  # Rules that send the reads of certain sessions to a certain place. The first matching rule
  # applies. `user`, `database` and `application` are regular expressions (RE2) that must match
  # the whole value; an omitted one matches everything. `application` is the session's initial
  # `application_name`. `to` is `primary`, `standby` or the name of a server. By default there are
  # no rules.
  #redirects:
    #- {user: "report_.*", database: "", application: "", to: standby}
  # How often pgproxy checks whether a database's functions and relations have changed. A reported
  # schema change triggers a reload immediately. In a database without pgproxy's event trigger, or
  # beyond the 16 watched ones, the interval is at most 10s. Range: 100ms to 24h.
  catalog_refresh: 1m
  # The memory for cached statement classifications, in bytes. Range: 65536 to 1073741824.
  cache_size: 16777216
  # The memory for the cached catalogs of all databases, in bytes. Above this limit, pgproxy drops
  # the least recently used catalogs, except those used in the last 10s. Range: 0 to
  # 1099511627776; 0 means no limit.
  catalog_memory: 268435456

# Automatic failover and synchronous replication.
failover:
  # Who replaces a failed primary.
  # - `managed`: pgproxy promotes the best standby. If no server has an agent, this mode behaves
  #   like `external`.
  # - `external`: Another tool promotes a standby, and pgproxy follows the new primary.
  # - `patroni`: Patroni promotes a standby. pgproxy writes only to the server that Patroni's REST
  #   API confirms as the leader (docs/patroni.md). `backends` may then be omitted.
  # - `off`: pgproxy never changes its primary.
  mode: managed
  # Access to Patroni's REST API, for `mode: patroni`.
  #patroni:
    # The REST APIs of some or all members of Patroni. pgproxy learns the others from them.
    #urls: ["https://10.77.0.11:8008"]
    # A map from a backend's name to the REST API of its Patroni. Use it if pgproxy cannot use the
    # `restapi.connect_address` that Patroni advertises.
    #backend_urls: {}
    # The user for HTTP basic authentication. It requires `password_file`.
    #user: ""
    # A secret file with the password of `user`.
    #password_file: ""
    # The certificate authorities that sign Patroni's certificates. If it is empty, pgproxy uses
    # those of the operating system.
    #ca_file: ""
    # The client certificate, for Patroni's `restapi.verify_client`. It requires `key_file`.
    #cert_file: ""
    # A secret file with the private key of `cert_file`.
    #key_file: ""
    # Patroni's timers, for a start with an empty `data_dir` while Patroni cannot read its store.
    # Set all three or none. The values that pgproxy has read from Patroni take precedence.
    #timers:
      # Patroni's `ttl`, such as 30s.
      #ttl: 0s
      # Patroni's `loop_wait`, such as 10s.
      #loop_wait: 0s
      # Patroni's `retry_timeout`, such as 10s.
      #retry_timeout: 0s
  # How long a host or the network can be silent without a failover, a move of a virtual IP or the
  # end of a session on the primary. A host that is really lost is given up 2 s later than
  # this. It does not apply to crashes, to standbys or to `mode: external`. Range: 0 to
  # 10s; 0 gives the fastest failover.
  tolerance: 3s
  # The longest span of commits that pgproxy gives up by itself. If every asynchronous standby may
  # lack more, a failover waits for the primary or an operator. A returning server that has more
  # is quarantined instead of rewound. Range: at least 5s, or `unlimited`.
  max_loss: 1m
  # How long a member can be without a majority before its agent restarts the local primary as a
  # standby. It outlasts `tolerance` in any case. Right after pgproxy starts, `start_wait` is added
  # to it. Range: 1s to 24h.
  fence_after: 10s
  # How long pgproxy waits for a primary that was shut down cleanly before it fails over. A primary
  # in crash recovery gets as long, but at least 5s. Range: 0 to 24h.
  restart_wait: 5s
  # Whether pgproxy restarts this host's server after a minor update of PostgreSQL has replaced its
  # program. With false, the problem `server_outdated` asks for `pgproxy restart`.
  restart_after_update: true
  # How long pgproxy waits for the last primary when all standbys are far behind, or when the
  # whole cluster has started and elected a leader. In a new cluster, it is also the time that a
  # starting server gets before pgproxy chooses the first primary without it. A starting member
  # waits as long for a missing member that may have taken over. Range: 0 to 24h; 0 also ends the
  # wait of 24 hours that keeps a lost site from starting a second primary after a takeover.
  start_wait: 1m
  # How long a promotion may make no progress. pgproxy then tries another standby that has as much
  # WAL, and the first standby must be rebuilt. Range: 1s to 24h.
  promote_wait: 30s
  # In a switchover, how long the old primary's shutdown and the transfer of the remaining WAL may
  # make no progress. The switchover is then abandoned. Range: 1s to 1h.
  stop_wait: 10s
  # How long the primary's disk can be full, read-only or hung before pgproxy fails over. It also
  # applies to a primary that refuses every login with a system error, and to a stall of a member's
  # `data_dir`. Range: 0 to 24h; 0 disables this kind of failover, and leaves 10s for `data_dir`.
  disk_wait: 10s
  # How long a server can be unresponsive, with idle processes, before it counts as failed. A
  # server whose processes are running or waiting for the disk or CPU is only slow, and is not
  # replaced. Range: 1s to 1h.
  hung_after: 3s
  # The maximum amount of WAL, in bytes, to retain for a standby that is not streaming. A standby
  # that needs more is rebuilt when it returns. The limit does not apply to a standby that is
  # starting up, or to your own slots on the primary. It does apply to the copies of your slots on
  # other servers until they are used. 0 means no limit. Whatever the value, pgproxy gives the WAL
  # up before the disk is full.
  slot_keep: 17179869184
  # Whether commits wait for a standby, so that a failover cannot lose them. This key and the next
  # three must be the same on all members. `on` and `strict` require `mode: managed`.
  # - `auto`: Like `on`, once a standby has caught up. Like `off` if the primary has its own
  #   `synchronous_standby_names` or is on DRBD, and in the other modes.
  # - `off`: pgproxy leaves `synchronous_standby_names` to you.
  # - `on`: pgproxy manages that setting. If no standby is available, writes continue unprotected.
  # - `strict`: Like `on`, but commits wait if no standby is available.
  synchronous: auto
  # The number of standbys that must confirm each commit. With `on` and `strict`, it must be
  # less than the number of servers that have an agent. Range: 1 to 100.
  synchronous_standbys: 1
  # Which standbys confirm commits. If the key is empty, `auto` uses `any`, and the others `first`.
  # - `first`: pgproxy chooses exactly the required number of standbys, and replaces one that
  #   fails.
  # - `any`: The fastest candidates confirm. `auto` chooses one candidate more than the required
  #   number, and `on` and `strict` choose all standbys.
  synchronous_method: ""
  # Where those standbys are: at `any` site, or at an `other` site than the primary.
  synchronous_site: any
  # Which logical replication slots survive a failover, on PostgreSQL 17 and later. If the key is
  # empty, it acts as `all` where that is possible, once all members run 1.6.0 or later.
  # - `flagged`: those that were created with `failover = true`.
  # - `all`: pgproxy also sets that flag on the others. It requires `mode: managed`.
  # - `off`: pgproxy changes no slot and none of their settings, and only reports losses.
  logical_slots: ""

# Queuing of statements while there is no primary.
hold:
  # How long a statement waits for a primary before it fails with SQLSTATE 57P03. Range: 0 to 24h;
  # with 0, it fails immediately. With `failover.mode: patroni`, the default is 90s.
  timeout: 30s
  # How long a switchover waits for transactions on the old primary. After that they fail with
  # SQLSTATE 40001, or with 08007 if their outcome is unknown. It is also how long new
  # transactions wait at a time before a virtual IP is handed over. A switchover also waits for
  # advisory locks and WITH HOLD cursors until they are this old. Range: 0 to 1m.
  drain: 1s
  # The maximum number of clients that wait for a primary. Further statements fail immediately
  # with SQLSTATE 57P03. Range: 1 to 1000000.
  max_clients: 10000

# A list of limits for users and databases. Only the first matching entry applies. In every key, 0
# means no limit. Time limits are checked at intervals of a tenth of the shortest limit, but at
# least 100ms and at most 1s.
#limits:
  # The user that the entry applies to. Empty matches every user.
  #- user: ""
    # The database that the entry applies to. Empty matches every database.
    #database: ""
    # The maximum number of concurrent clients that match the entry. Further clients are refused
    # with SQLSTATE 53300. Range: 0 to 1000000.
    #max_clients: 0
    # The maximum number of connections that these clients use on one server. Further clients wait
    # for a connection. Range: 0 to 100000.
    #max_connections: 0
    # The maximum duration of a statement. A longer one is canceled with SQLSTATE 57014. If the
    # server does not react within 5s, the session is closed. Range: 0 to 8760h.
    #query: 0s
    # The maximum duration of a transaction. After it, any running statement is canceled and the
    # session is closed with SQLSTATE 25P04. Range: 0 to 8760h.
    #transaction: 0s
    # The maximum idle time inside a transaction. After it, the session is closed with SQLSTATE
    # 25P03. Range: 0 to 8760h.
    #idle_in_transaction: 0s
    # The maximum idle time between transactions. After it, the session is closed with SQLSTATE
    # 57P05. Range: 0 to 8760h.
    #idle: 0s
    # The maximum time for which a client may read nothing of a pending result. After it, the
    # connection is closed. Allow for clients that legitimately pause while they process a result.
    # Range: 0 to 8760h.
    #stalled: 0s

# Rules that choose a client's cluster, database, role and pool. The first route that matches
# applies. By default there are none.
#routes:
  # The database that the client asks for, as a regular expression (RE2) that must match the whole
  # name. Empty matches every database, and also physical replication, which names none.
  #- database: ""
    # The user as which the client logs in, as such a regular expression. Empty matches every user.
    #user: ""
    # The server name that the client sends with TLS, as such a regular expression. Case is ignored.
    # Empty also matches clients that send none.
    #server_name: ""
    # If true, the clients are refused, as with `unrouted: refuse`. The following keys must then be
    # omitted.
    #refuse: false
    # The name of an entry of `clusters`. Empty means `main`.
    #cluster: ""
    # The name of the database on the servers. Empty keeps the name that the client asked for.
    #dbname: ""
    # The role as which pgproxy logs in to the servers, after the client has authenticated as
    # itself. It requires `user`. Empty keeps the client's role.
    #role: ""
    # A secret file with the password of `role`. Leave it empty if the servers trust pgproxy, or if
    # `auth.password_file` or `auth.user_file` has the password.
    #password_file: ""
    # If true, the sessions are read-only and run on the standbys, like those of `listen.read_only`.
    #read_only: false
    # The route's own pools. Each key that is omitted has the value of the cluster's `pool`.
    #pool: {mode: transaction, size: 50, min: 0, bounded: false}

# What happens to a client that no route matches.
# - `allow`: It uses the cluster `main`. Without top-level `backends`, it is refused.
# - `refuse`: It is refused with SQLSTATE 3D000 after it has authenticated.
unrouted: allow

# Further PostgreSQL clusters, to which `routes` send clients. See docs/clusters.md. An entry can
# also have the sections `auth`, `backend_tls`, `monitor`, `health`, `pool`, `balance`, `hold` and
# `limits`. Each key that it omits has the value of the top-level section. A list replaces the
# top-level list as a whole.
#clusters:
  # A unique name of up to 63 letters, digits, dots, dashes and underscores, beginning with a
  # letter or digit. `main` is reserved.
  #- name: billing
    # The servers, as in the top-level `backends`, but without `agent`, `storage` and `hosts`.
    #backends:
      #- {name: b1, address: "10.77.1.11:5432"}
    # The keys of the top-level `failover`, whose values are not inherited. `mode` cannot be
    # `managed`.
    #failover: {mode: external}
    # The maximum number of clients of this cluster. Further clients are refused with SQLSTATE
    # 53300. Range: 0 to 1000000; with 0, only `listen.max_clients` applies.
    #max_clients: 0

# The PostgreSQL server on this host. pgproxy must run as the same operating system user as the
# server. Without this section, the member manages no server.
#agent:
  # PostgreSQL's data directory.
  #data_directory: /var/lib/postgresql/15/main
  # The path of `postgresql.conf`, if it is outside the data directory. If it is empty, the agent
  # asks the running server.
  #config_file: ""
  # The directory that contains pg_ctl and pg_rewind. If it is empty, the agent searches `PATH`.
  #bin_directory: ""
  # The connection string for the local server, in libpq's keyword=value form, without a password.
  #connect: "host=/var/run/postgresql port=5432 user=postgres"
  # How standbys connect to the primary. `user` is the replication role, and `password_file` is a
  # secret file with its password. `options` are additional libpq options, such as
  # `sslmode=require`. They override the defaults, which notice a lost host after 30 seconds:
  # `keepalives_idle=10 keepalives_interval=5 keepalives_count=4 tcp_user_timeout=30000`.
  #replication: {user: repl, password_file: "", options: ""}
  # A shell command that starts the server, such as a call to systemctl. It requires
  # `stop_command`. If it is empty, the agent uses pg_ctl.
  #start_command: ""
  # A shell command that stops the server. It requires `start_command`. If it is empty, the agent
  # sends a signal.
  #stop_command: ""
  # A program and its arguments that restore a backup into the directory `PGDATA`. Rebuilds then
  # run it instead of pg_basebackup. The server needs a `restore_command`.
  #rebuild_command: []
  # The server log of a server that the agent starts with pg_ctl. If it is empty, the agent uses
  # the same file as Debian's pg_ctlcluster, or else `agent/postgresql.log` in `data_dir`.
  #log_file: ""
  # A map from tablespace paths on other servers to the paths on this host. By default the paths
  # are the same.
  #tablespaces: {}
  # The timeout of one inspection of the server, including a small test write to its disk. Range:
  # 100ms to 1m.
  #timeout: 1s
  # How long a fast shutdown may make no progress. It then counts as failed, or the agent forces
  # the server to stop if the situation allows that. Range: 1s to 1h.
  #stop_timeout: 30s
  # Whether the check of each minute tries a start of PostgreSQL on a scratch directory
  # (docs/failover-details.md). Turn it off if a preloaded library or `ssl_passphrase_command`
  # must not run a second time.
  #trial_start: true
  # The DRBD disk that contains `data_directory`: the DRBD resource, its mount point, its file
  # system type, and mount options such as `noatime` (docs/drbd.md). pgproxy always adds
  # `nosuid,nodev`. Omit this key if the server has an ordinary disk.
  #storage: {kind: drbd, resource: r0, mount: /var/lib/postgresql, filesystem: ext4, options: ""}

# The members of the cluster. Without this section, pgproxy runs as a single member.
#watchdog:
  # The address on which this member accepts connections from the other members.
  #listen: "10.77.0.12:9000"
  # A secret file with the output of `pgproxy keygen`. It must be the same on all members. While
  # you rotate the secret, put the other secret on a second line.
  #secret_file: /etc/pgproxy/secret
  # This member and any of the others, with unique names and addresses. A member that is not listed
  # publishes its own entry and backend. The list determines the voters only when a cluster is
  # created; later, run `pgproxy watchdog add` or `remove`. A member with `witness: true` votes and
  # runs health checks, but has no server, clients or virtual IP. `other_addresses` lists a member's
  # addresses on further networks, which are used if one network fails. That member's `listen` must
  # then have the host `*`. A reload applies the list.
  #members:
    #- {name: h1, address: "10.77.0.11:9000", other_addresses: ["10.79.0.11:9000"]}
    #- {name: h2, address: "10.77.0.12:9000"}
    #- {name: h3, address: "10.77.0.13:9000", witness: false}
  # Whether the listed members create a new cluster when none of them has been in one. With false,
  # a member with an empty `data_dir` waits until an existing cluster contacts or adds it. Set it to
  # false if `members` does not list all members.
  #bootstrap: true
  # The Raft heartbeat timeout. A member starts an election after it has not heard from the leader
  # for one to three times this value. If `lease` is less than five times this value, clients may
  # get errors when the leader fails. Range: 50ms to 10s.
  #heartbeat: 200ms
  # The leader steps down if it cannot reach a majority for this long. Range: 20ms to `heartbeat`;
  # 0 means the same as `heartbeat`.
  #leader_lease: 0s
  # The duration of a member's permission to use the primary. Members renew it four times in this
  # period, and at least once a second. A failover waits until an unreachable member's lease has
  # expired, so a longer lease makes such failovers slower. Range: 200ms to 1m.
  #lease: 1s
  # What one of exactly two members does when the other stops responding. Both must use the same
  # value. With `wait`, writes stop until you run `pgproxy takeover`. With `primary_continues`, the
  # primary's host continues alone. With `fence`, a member switches off the other host and then
  # takes over. A witness is better than any of these. The key is ignored with a witness, with any
  # other number of members, and unless `failover.mode` is `managed`.
  #two_hosts: wait
  # The devices and timers for `two_hosts: fence`.
  #fence:
    # One entry for each member, which describes how to switch off its host. `member` is its name,
    # `agent` is the path of a fence agent, and `options` lists the agent's options as
    # `name=value`.
    #devices:
      #- {member: h1, agent: /usr/sbin/fence_ipmilan, options: [ip=10.77.1.11, username=fence]}
      #- {member: h2, agent: /usr/sbin/fence_ipmilan, options: [ip=10.77.1.12, username=fence]}
    # How much longer the standby's member waits than the primary's before it fences. It must exceed
    # the time that a device needs to switch off a host. Range: 1s to 10m.
    #delay: 5s
    # The time limit for one run of a fence agent. Range: 1s to 10m.
    #timeout: 1m

# Virtual IPs, each held by one member at a time. By default there are none. Each entry has these
# keys:
# - `address`: The IP address with its prefix length.
# - `interface`: The network interface that gets the address.
# - `mode`: `layer2`, the default, adds the address and announces it on the network. `layer3` adds
#   it without an announcement, for routed networks. `hooks` only runs the commands `up` and
#   `down`.
# - `role`: `primary`, the default, serves all clients. `standby` serves read-only sessions, like
#   `listen.read_only`, from a host whose standby is within `balance.max_lag`. `replication` stays
#   on the primary's host, for external standbys and backup tools that connect to PostgreSQL's own
#   port.
# - `fallback`: Where an address with role `standby` goes if no standby qualifies. `primary`, the
#   default, moves it to the primary's host. With `none`, no host holds it.
# - `check`: A list of gateway addresses. If any member can reach a gateway, only such a member
#   holds the virtual IP.
# - `up`, `down`: A command with its arguments, to run after the member has acquired or released
#   the address.
#vip:
  #- {address: 10.77.0.100/24, interface: eth0, mode: "", role: "", fallback: "",
     #check: [], up: [], down: []}

# Commands and webhooks that receive events as JSON (docs/monitoring.md). They apply to all
# clusters. By default there are none.
#on_event:
  # The kinds of events: `failover`, `switchover`, `outage`, `outage_over`, `problem` and
  # `problem_over`. Empty means all of them.
  #- events: []
    # A program with its arguments, which gets the event on standard input. An entry needs exactly
    # one of `command`, `url` and `url_file`.
    #command: [/usr/local/bin/notify]
    # The HTTP or HTTPS address to which pgproxy posts the event.
    #url: ""
    # A secret file with that address, for an address that contains a token.
    #url_file: ""
    # A secret file with HTTP headers for the webhook, one `Name: value` on each line.
    #header_file: ""
    # The time limit for one attempt. Range: 100ms to 10m.
    #timeout: 10s
    # How often a failed attempt is repeated. The pause doubles from 1 second to 1 minute.
    # Range: 0 to 10000.
    #retries: 10

# The administration API, which `pgproxy status` and the other commands use.
pcp:
  # The TCP address of the API, which uses TLS. The port is opened only if `watchdog.secret_file`
  # or `token_file` is set. Empty disables it.
  listen: "127.0.0.1:9898"
  # A Unix socket for root and for the service's own user. Empty disables it.
  unix_socket: /run/pgproxy/pcp.sock
  # A secret file with a token from `pgproxy keygen`, for operators who do not have the members'
  # secret. The token also unlocks sessions and pools on the status page.
  token_file: ""
  # Support for pgpool-II's `pcp_` programs (docs/migrate-pgpool.md).
  pgpool:
    # The TCP address for these programs. It must differ from `pcp.listen`. The protocol is not
    # encrypted, so use it only on the local host or in a trusted network. Empty disables it.
    listen: ""
    # A secret file in the syntax of `pcp.conf`, with one line `name:md5` for each user. Changes
    # take effect immediately.
    users_file: ""
    # The version of the `pcp_` programs: `"4.3"`, or `"4.4"` for 4.4 and later. With the wrong
    # value, `pcp_node_info` prints wrong values in its last columns.
    version: "4.3"

# The status page and the endpoints `/metrics`, `/healthz` and `/readyz`.
metrics:
  # The TCP address, which accepts both HTTP and HTTPS. Empty disables it.
  listen: "*:9719"
  # The networks or addresses that may read the status page and the metrics, in addition to the
  # networks of the members' hosts. Example: `[10.3.0.7]`, or `[all]`. Others need the token in
  # `pcp.token_file`, and otherwise get only the status of `/healthz` and `/readyz`.
  networks: []
  # If true, `/metrics` shows the series by database and user to every admitted reader. Otherwise
  # they need HTTPS and the token, because they name databases and roles.
  by_user: false

# The pgproxy log, which goes to standard error.
log:
  # The lowest level to log: `debug`, `info`, `warn` or `error`.
  level: info
  # `text` writes key=value pairs, and `json` writes one JSON object per line.
  format: text
  # If true, pgproxy logs each login and logout with the role, database, client address,
  # authentication method and server process. The server log shows only pgproxy's address, not the
  # client's.
  connections: true
  # pgproxy logs each statement that takes at least this long, including its wait in pgproxy. The
  # line has no constants or parameter values. With 0, none is logged. Range: 0 to 24h.
  slow: 0s
