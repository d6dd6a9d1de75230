# pgproxy.yaml: the reference. It has every key with its default, meaning, unit and range.
#
# A # before a space begins an explanation. A # before anything else is a setting that is
# commented out: an example, or a section that is off unless it is written. All that a
# file leaves out has its default; only `backends` has none. The smallest useful file is
#
#     backends:
#       - {name: h1, address: "10.77.0.11:5432"}
#     monitor: {password_file: /etc/pgproxy/monitor.password}
#
# The file is strict: an unknown key, a wrong type or a value out of range is an error.
# `pgproxy check -c FILE` shows all of them, each with its line.
#
# Durations are numbers with a unit: 500ms, 10s, 1m30s, 1h. Paths that are relative
# begin at the directory of this file. Addresses are host:port; [::1]:5432 for IPv6;
# *:9999 listens on all addresses of this host. Put them in quotes: YAML has a meaning
# of its own for an unquoted *.
#
# Secrets never stand here: every one is a file with one line, readable by its owner
# only (mode 0600; a file of root's may have 0640).

# The name of this member: letters, digits, dots, dashes and underscores, at most 63.
# Default: the host name.
#name: h2

# Where pgproxy keeps the log of the cluster, its own state and the agent's files.
data_dir: /var/lib/pgproxy

# Clients connect here.
listen:
  # host:port. Empty: no TCP, then unix_socket_dir must be set. Port 0: the system chooses.
  address: "*:9999"
  # host:port for sessions that only read, such as "*:9998". They run on the standbys. Empty: none.
  read_only: ""
  # While no standby is within balance.max_lag: primary: those sessions run on the primary, which
  # refuses what is not proven to stay read-only | none: they wait for a standby, for hold.timeout.
  read_only_fallback: primary
  # The directory of the Unix socket, which is called .s.PGSQL.<port> as PostgreSQL's is;
  # the port is 9999 where address is empty. Empty: none.
  unix_socket_dir: ""
  # Client connections at the same time; more are refused with 53300, and so are those for which
  # the limit of open files (LimitNOFILE) leaves too few file descriptors. 1 to 1000000.
  max_clients: 10000
  tls:
    # Certificate chain and private key, PEM. Both or neither; without them TLS is not
    # offered. They are read again when they change.
    cert_file: ""
    key_file: ""
    # Authorities, PEM, that client certificates are checked against (HBA method cert,
    # option clientcert). Empty: client certificates are not asked for.
    client_ca_file: ""
    # disable: never | allow: the client chooses | require: TCP without TLS is refused.
    mode: allow
  # What a connection may cost before it has authenticated.
  startup:
    # From accept to the end of authentication. 100ms to 10m.
    timeout: 1m
    # Connections that have not authenticated yet. Then new ones wait, and the oldest of the
    # address with the most of them is closed. 1 to 1000000.
    max_half_open: 1000
  # TCP keepalive of client and server connections: silence before the first probe,
  # time between probes (both 1s to 9h, whole seconds), and the number of lost probes
  # that end the connection (1 to 127).
  keepalive:
    idle: 1m
    interval: 10s
    count: 3
  # A session that LISTENs when its server is lost: close: it ends, so that the client
  # knows that notifications may be lost | keep: it listens again on the new primary.
  on_failover: close
  # How event loops receive from many connections, and send to them. io_uring: by one system call
  # for all (Linux 5.19) | epoll: by one for each | auto: io_uring unless the kernel lacks or
  # forbids it, as in most containers. The log says which. goroutine means auto.
  driver: auto
  # Event loops. 0 to 64; 0: one for each two processors. Each keeps one processor busy at
  # most; more of them than the load needs wait more often, and a transaction costs more.
  loops: 0
  # How long a client in the middle of something may go on after pgproxy was told to stop;
  # then it is closed. 0 to 24h.
  drain: 10s

# How clients prove who they are.
auth:
  # Rules in the syntax of pg_hba.conf (PostgreSQL 16). Empty: everyone by scram-sha-256, but
  # no physical replication, none of pgproxy's own roles, and superusers and roles that may
  # replicate or look up passwords only from this host (Unix socket, 127.0.0.1).
  hba_file: ""
  # User name maps in the syntax of pg_ident.conf, for the option map of hba_file. Empty: none.
  ident_file: ""
  # The query that fetches a password verifier, run as the monitor role: one parameter
  # $1, the user name; columns name, verifier, may log in, valid until. Empty: the
  # function that `pgproxy setup-sql` makes.
  query: ""
  # How long a fetched verifier is trusted when the primary cannot be asked. Otherwise logins use
  # one of the last 200 ms, with whose it is and whether that role may connect. 0 to 24h; 0: each
  # login asks.
  cache: 10s
  # Backend passwords, in the syntax of .pgpass, for users whose HBA method gives
  # pgproxy no key: trust, cert, peer; ldap, where the servers have other passwords.
  # A secret file, but of many lines.
  password_file: ""
  # Roles that may connect to the database pgbouncer, which answers PgBouncer's SHOW commands
  # (docs/moving.md). It is not there where the servers have a database of that name.
  stats_users: []

# The PostgreSQL servers. At least one; the entry here is an example.
#   name             unique; letters, digits, dots, dashes and underscores, at most 63. Two names
#                    that differ only in case are an error with failover.synchronous, and a
#                    warning without it
#   address          unique; host:port, or the directory of a Unix socket followed by :port
#   weight           share of the sessions whose reads it gets, relative to the others:
#                    0 to 1000000, default 1; a server of weight 0 gets no reads but those
#                    that only it can answer
#   max_connections  of this pgproxy on that server, all pools together: 0 to 262143,
#                    default 0: no bound
#   agent            the member on that server's host; default: none
#   storage          drbd: the server has two hosts, and DRBD replicates its disk
#                    (docs/drbd.md); default: it has its disk to itself
#   hosts            with storage, in place of address and agent: those two keys for each host.
#                    Commands and metrics name a host by its agent
backends:
  - {name: h1, address: "127.0.0.1:5432", weight: 1}
  #- {name: h3, address: "10.77.0.13:5432", weight: 1, max_connections: 200, agent: h3}
  # One server on two hosts:
  #- name: db
    #storage: drbd
    #hosts:
      #- {agent: h2, address: "10.77.0.12:5432"}
      #- {agent: h4, address: "10.77.0.14:5432"}

# TLS to the servers.
backend_tls:
  # disable | allow | prefer | require | verify-ca | verify-full, as sslmode of libpq.
  mode: prefer
  # Authorities of the servers' certificates, PEM. verify-ca and verify-full need it. The other
  # modes check by it where it is given; prefer then connects without TLS if the check fails.
  ca_file: ""
  # Certificate and private key, PEM, for servers that ask for one. Both or neither.
  cert_file: ""
  key_file: ""

# The role that pgproxy's own queries run as: probes, catalog, schema changes, verifiers.
# `pgproxy setup-sql` prints what makes it.
monitor:
  user: pgproxy
  # A secret file. Empty: the role needs no password (trust, peer, cert).
  password_file: ""
  # The database where setup-sql was run.
  database: postgres
  # What a server may ask for that has not proved who it is, by a certificate that backend_tls
  # checks or a Unix socket: scram-sha-256 | md5, from which the password can be found |
  # password, in the clear. Who took a server's address would have it, and all verifiers.
  # Empty: scram-sha-256, and md5 on a member that the first release has set up.
  require_auth: ""

# The probes of the servers: questions on a connection that is kept. Every ten seconds one of
# the members logs in, in turn, and each does after a fault.
health:
  # Between two probes of one server. 10ms to 1h.
  interval: 1s
  # Of one probe, connect and login included. 10ms to 1h.
  timeout: 1s
  # Probes that must fail after the first failed one before failures alone make a server down.
  # Other evidence does so at once (docs/failover.md, S4). 0 to 100.
  retries: 1

# The server connections.
pool:
  # session: a client keeps its server connections until it leaves | transaction: until
  # its transaction ends; what a session has set and prepared follows it.
  mode: session
  # Per server, database and user: in transaction mode the connections that there may
  # be, in session mode the idle ones that are kept. 0 to 100000; in transaction mode
  # not 0. Those that a client keeps between its transactions come on top, as many again
  # at most.
  size: 50
  # Idle ones that are kept ready for each database and user in use. 0 to size.
  min: 0
  # How long a client waits for a server connection, in the order of arrival; then 53300,
  # which names the bound that was met. 0 to 24h.
  wait: 10s
  # An idle server connection older than this is closed. 1ms to 24h.
  idle: 10m
  # A server connection that is older than this, or up to a tenth less, is closed when it
  # comes back. 0 (no bound) to 8760h.
  lifetime: 1h
  # How many connections are being opened to one server at once. 1 to 1000.
  connects: 16
  # Prepared statements kept in one server connection in transaction mode. 1 to 100000.
  statements: 500
  # application_name on the servers ends with the client's address ("billing - 10.1.2.3"), for their
  # logs and pg_stat_activity. In session mode only clients of one host share connections then.
  # true | false.
  application_name_add_host: false

# Which reads go to a standby.
balance:
  # statement: the server is chosen anew for each | session: once, when the session
  # starts | off: everything goes to the primary.
  mode: statement
  # user: read what your application has written, on whatever connection, and never back in
  # time | session: what this connection has written | eventual: whatever the standby has
  # replayed | primary: reads go to the primary.
  consistency: user
  # A standby further behind gets no reads. 0 to 720h; 0: no limit.
  max_lag: 10s
  # The reads of a read-write transaction: primary | until_write: until its first write,
  # in READ COMMITTED, they may go to a standby (not in this version: as primary).
  transactions: primary
  # Functions, by name without schema, that only read, with all that they call, although the
  # catalog calls them volatile; and such that write although the catalog does not.
  read_functions: []
  write_functions: []
  # Functions and procedures that leave the session as it was although that is not proven:
  # no reset follows them, and they bind no client to a server connection.
  session_functions: []
  # Statements that one of these regular expressions (RE2) matches go to the primary.
  primary_patterns: []
  # Where the reads of some sessions go; the first entry that matches holds. user,
  # database and application (application_name at the start of the session) are regular
  # expressions (RE2) that must match the whole value; one left out matches all. to is
  # primary, standby or the name of a backend.
  # Default: none.
  #redirects:
    #- {user: "report_.*", database: "", application: "", to: standby}
  # How often the functions and relations of a database are read again; a schema change does
  # it at once. Where no event trigger tells of those that others make (pgproxy setup-sql),
  # it is every 10s at the latest. 100ms to 24h.
  catalog_refresh: 1m
  # Memory for what is known about statements, in bytes. 65536 to 1073741824.
  cache_size: 16777216
  # Memory for the catalogs of all databases, in bytes. Above it, the least recently used ones are
  # dropped, except those used in the last 10s. 0 to 1099511627776; 0: no limit.
  catalog_memory: 268435456

# What happens when the primary is lost.
failover:
  # managed: pgproxy promotes the best standby (where no backend has an agent: as
  # external) | external: others promote, pgproxy follows | off: the primary is never
  # changed.
  mode: managed
  # Without the quorum, before the agent restarts its primary as a standby. 1s to 24h. When
  # pgproxy was just started: start_wait, if that is longer.
  fence_after: 10s
  # How long a primary that was shut down cleanly may take to come back. 0 to 24h.
  restart_wait: 5s
  # How long the recorded primary may take to come up when everything starts, or when the
  # standbys are far behind, and a server that is starting up before the first primary is
  # chosen without it. 0 to 24h.
  start_wait: 1m
  # How long a promotion may take before another candidate that has as much of the log is
  # tried. The one given up must be rebuilt. 1s to 24h.
  promote_wait: 30s
  # How long the old primary of a switchover may take to stop, and the new one to receive
  # the last of its log; then the switchover has failed. 1s to 1h.
  stop_wait: 10s
  # How long the primary may be unable to write before it is replaced: its disk hangs, is
  # full or is read-only. 0 to 24h; 0: for ever.
  disk_wait: 10s
  # How long a server may answer nobody, while its processes do nothing, before it is lost.
  # One whose processes work, or wait for the disk or a processor, is slow and never lost.
  # 1s to 1h.
  hung_after: 3s
  # How much log, in bytes, is kept for a server that does not stream. One that needs more is
  # copied again when it is back. One that is starting up, as after a copy, has no bound. 0: no
  # bound. Your own replication slots on the primary keep what they need; copies of them on
  # other servers have this bound until they are used.
  slot_keep: 17179869184
  # Whether a commit waits until a standby has it, so that no failover loses it. off: as
  # synchronous_standby_names says, which is yours | on: pgproxy keeps that setting, and while
  # there is no standby writes go on without the guarantee | strict: they wait instead. All
  # members must have the same value, and the same two below.
  synchronous: off
  # How many standbys have to confirm a commit. 1 to the number of backends with an agent
  # less one.
  synchronous_standbys: 1
  # first: as many standbys as have to confirm are chosen, and replaced when they are lost |
  # any: all take part, and the quickest confirm.
  synchronous_method: first

# Statements while there is no primary.
hold:
  # How long they wait for one; then 57P03. 0 to 24h; 0: they are refused at once.
  timeout: 30s
  # How long a switchover waits for what runs on the old primary; then it is cut off:
  # 40001, or 08007 where the outcome is unknown. 0 to 1m.
  drain: 1s
  # Clients whose statement waits at the same time; the next one gets 57P03 at once.
  # 1 to 1000000.
  max_clients: 10000

# Bounds by user and database; the first entry that matches holds. 0 is no bound. What goes
# beyond a time is found within a tenth of the shortest one, but within 100ms to 1s.
#limits:
  # Empty: every user, every database.
  #- user: ""
    #database: ""
    # Clients at the same time, of all that match this entry together; more get 53300. 0 to
    # 1000000.
    #max_clients: 0
    # Their server connections to one server; more wait for one. 0 to 100000.
    #max_connections: 0
    # From the sending of a statement to its answer; then it is cancelled, with 57014. When
    # the server does not react within 5s the session is ended. 0 to 8760h.
    #query: 0s
    # From BEGIN to the end of the transaction; then what runs is cancelled and the session
    # ended, with 25P04. 0 to 8760h.
    #transaction: 0s
    # Between two statements of a transaction; then the session is ended, with 25P03. 0 to
    # 8760h.
    #idle_in_transaction: 0s
    # Between two transactions; then the session is ended, with 57P05. 0 to 8760h.
    #idle: 0s
    # In which a client takes nothing of an answer that waits for it; then its connection is
    # closed. Mind those that pause in a result for good reasons. 0 to 8760h.
    #stalled: 0s

# The PostgreSQL server on this host, where there is one; pgproxy must run as its OS user.
#agent:
  #data_directory: /var/lib/postgresql/15/main
  # Where postgresql.conf is not in the data directory. Empty: as the running server says.
  #config_file: ""
  # Where pg_ctl and pg_rewind are. Empty: found by PATH.
  #bin_directory: ""
  # How to reach it, in libpq's keyword=value form, without a password.
  #connect: "host=/var/run/postgresql port=5432 user=postgres"
  # The role that standbys connect to their primary with. password_file is a secret file;
  # options are further ones of libpq, such as "sslmode=require keepalives_idle=30".
  #replication: {user: repl, password_file: "", options: ""}
  # Commands for the shell that start and stop it, such as systemctl. Both or neither;
  # empty: pg_ctl and a signal.
  #start_command: ""
  #stop_command: ""
  # The log of a server that pg_ctl starts. Empty: where Debian's pg_ctlcluster has it, else
  # agent/postgresql.log in data_dir.
  #log_file: ""
  # Where the tablespaces of other servers lie here, old path: new path. Default: the same.
  #tablespaces: {}
  # Of one look at the server, a small write to its disk included. 100ms to 1m.
  #timeout: 1s
  # Of a fast shutdown; then it has failed, or is made harder where that is allowed. 1s to 1h.
  #stop_timeout: 30s
  # The disk below data_directory, if DRBD replicates it to another host (docs/drbd.md): the
  # resource, where it is mounted, and the type of its file system. Left out: the server has its
  # disk to itself.
  #storage: {kind: drbd, resource: r0, mount: /var/lib/postgresql, filesystem: ext4}

# The other pgproxies. Left out: this one is alone.
#watchdog:
  # Where this member listens for the others.
  #listen: "10.77.0.12:9000"
  # Made by `pgproxy keygen`, the same on every member. A secret file; while it is replaced, the
  # other secret is on a second line.
  #secret_file: /etc/pgproxy/secret
  # All members with unique names and addresses, this one included. They are those of the
  # first start; later ones are added and removed with pgproxy watchdog. A witness
  # votes and probes; it has no clients and no server and never holds an address.
  #members:
    #- {name: h1, address: "10.77.0.11:9000"}
    #- {name: h2, address: "10.77.0.12:9000"}
    #- {name: h3, address: "10.77.0.13:9000", witness: false}
  # Without a leader's word a member waits one to three of these. 50ms to 10s. With
  # a lease of less than five of them, clients may get errors when the leader is lost.
  #heartbeat: 200ms
  # A leader that hears no majority for this long stands back. 20ms to heartbeat; 0: heartbeat.
  #leader_lease: 0s
  # How long a routing lease lasts: no promotion before it has run out. 200ms to 1m. With
  # a longer one a lost member is noticed later: it is asked for four times in it.
  #lease: 1s

# The addresses that one member at a time holds, with the length of the prefix.
#   mode      layer2: announced on the interface | layer3: added without an announcement,
#             for networks that route by it | hooks: only the commands. Default: layer2.
#   role      primary: for all clients | standby: for those that only read, as listen.read_only;
#             held where a standby is within balance.max_lag | replication: for standbys and
#             backup tools outside of the cluster, which connect to PostgreSQL's own port; held
#             where the primary is. Default: primary.
#   fallback  with role standby, while there is no such standby: primary: held where the primary
#             is | none: by nobody. Default: primary.
#   check     gateways; an address is held by a member that reaches one, if any does
#   up, down  commands with arguments, run when the address was taken and given up
# Default: none.
#vip:
  #- {address: 10.77.0.100/24, interface: eth0, mode: "", role: "", fallback: "",
     #check: [], up: [], down: []}

# The operator's interface, for `pgproxy status` and its kin.
pcp:
  # host:port, TLS. Open only with watchdog.secret_file or token_file. Empty: none.
  listen: "127.0.0.1:9898"
  # For the same user and root. Empty: none.
  unix_socket: /run/pgproxy/pcp.sock
  # A secret file for operators who have not got the members' secret, made by `pgproxy keygen`. The
  # status page shows sessions and pools to who enters it.
  # Empty: none.
  token_file: ""
  # For the pcp_ programs of pgpool-II (docs/moving.md).
  pgpool:
    # host:port, another one than pcp.listen. Nothing is encrypted, as in pgpool-II: use it on this
    # host or in a network that you trust. Empty: none.
    listen: ""
    # Who may, in the syntax of pcp.conf: a line name:md5 for each, as pg_md5 prints it. A secret
    # file, but of many lines. A change counts at once.
    users_file: ""
    # Of the programs: "4.3" | "4.4", for later ones too. With the wrong one the last columns of
    # pcp_node_info are wrong.
    version: "4.3"

# The status page, Prometheus /metrics, /healthz and /readyz.
metrics:
  # host:port, HTTP and HTTPS. Empty: none.
  listen: "*:9719"

# The log goes to standard error.
log:
  # debug | info | warn | error.
  level: info
  # text: key=value | json: one object per line.
  format: text
  # A line when a client has logged in and one when it leaves, with role, database, address,
  # method and server process: the servers' logs have pgproxy's address. true | false.
  connections: true
