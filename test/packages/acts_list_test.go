package packages

import "time"

// An act is something that an operator or a tool does to a running host.
type act struct {
	name string
	on   target
	do   string // shell commands, with the functions and variables of testdata/acts/host.sh
	// firewall is a rule of nftables, after the name of its hook. The act may have it instead of do.
	firewall string

	// cause is a regular expression for the words with which a problem must name the act. It is empty if the act is
	// harmless, and must raise no problem.
	cause string
	// unshortened is the interval of the check that finds the act, if the test cannot shorten it.
	unshortened time.Duration
	// note has the kinds of notes that a harmless act may raise besides editNotes, separated by "|".
	note string
	// brief is true for a harmless act that ends before the trial, because it would keep out the trial's client.
	brief bool
	// lasting is true for a harmless act whose settings would affect later acts, unless a restart follows its undoing.
	lasting bool
}

// A target says where an act runs.
type target int

const (
	anyHost target = iota
	aStandby
	thePrimary
	theCatalog // The act and its undoing run on whichever server is the primary, and affect all servers.
)

// newConnections matches only the first packet of a TCP connection.
const newConnections = " tcp flags & (syn|ack) == syn "

// closedServerPort is the cause of an act that keeps new connections from a server. The agents' checks name the port,
// unless the members' probes have found the blockage first and the server is down.
const closedServerPort = "5432|check the firewalls"

// editNotes are the notes that only describe an edit. The undoing of an earlier act can cause them too.
var editNotes = []string{"settings_differ", "server_needs_restart"}

// acts follows what a start, a login, a promotion and a rewind read.
var acts = []act{
	// Roles and databases.
	{name: "repl-password-changed", on: theCatalog, do: `alter_role repl "PASSWORD 'rotated'"`, cause: "password"},
	{name: "repl-expired", on: theCatalog, do: `alter_role repl "VALID UNTIL '2020-01-01'"`, cause: "password|expired"},
	{name: "repl-nologin", on: theCatalog, do: `alter_role repl NOLOGIN`, cause: "LOGIN|log in"},
	{name: "repl-noreplication", on: theCatalog, do: `alter_role repl NOREPLICATION`, cause: "(?i)replication"},
	{name: "repl-connection-limit", on: theCatalog, do: `alter_role repl "CONNECTION LIMIT 0"`, cause: "(?i)connection limit"},
	{name: "repl-dropped", on: theCatalog, do: `drop_role repl`, cause: "repl"},
	{name: "rewind-grant-revoked", on: theCatalog, do: `keep_grants; DATABASE=postgres sql "REVOKE ALL ON FUNCTION pg_read_binary_file(text) FROM repl"`, note: "unprepared"},
	{name: "monitor-password-changed", on: theCatalog, do: `alter_role pgproxy "PASSWORD 'rotated'"`, cause: "password"},
	{name: "monitor-expired", on: theCatalog, do: `alter_role pgproxy "VALID UNTIL '2020-01-01'"`, cause: "password|expired"},
	{name: "monitor-nologin", on: theCatalog, do: `alter_role pgproxy NOLOGIN`, cause: "LOGIN|log in"},
	{name: "monitor-connection-limit", on: theCatalog, do: `alter_role pgproxy "CONNECTION LIMIT 0"`, cause: "(?i)connection limit"},
	{name: "monitor-dropped", on: theCatalog, do: `drop_role pgproxy`, cause: "pgproxy"},
	{name: "monitor-privilege-revoked", on: theCatalog, do: `change "REVOKE pg_monitor FROM pgproxy" "GRANT pg_monitor TO pgproxy"`, cause: "pg_monitor"},
	{name: "superuser-nologin", on: theCatalog, do: `alter_role postgres NOLOGIN`, cause: "LOGIN|log in"},
	{name: "superuser-demoted", on: theCatalog, do: `change "ALTER ROLE postgres NOSUPERUSER" "ALTER ROLE postgres SUPERUSER"`, cause: "superuser"},
	{name: "connect-revoked", on: theCatalog, do: `change "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC, repl, pgproxy" "GRANT CONNECT ON DATABASE postgres TO PUBLIC"`, cause: "CONNECT|permission denied"},
	{name: "database-closed", on: theCatalog, do: `change "ALTER DATABASE postgres ALLOW_CONNECTIONS false" "ALTER DATABASE postgres ALLOW_CONNECTIONS true"`, cause: "accepting connections"},
	{name: "database-connection-limit", on: theCatalog, do: `change "ALTER DATABASE postgres CONNECTION LIMIT 0" "ALTER DATABASE postgres CONNECTION LIMIT -1"`, cause: "(?i)connection limit"},
	{name: "role-preloads-missing-library", on: theCatalog, do: `change "ALTER ROLE repl SET session_preload_libraries = absent" "ALTER ROLE repl RESET ALL"`, cause: "absent"},
	{name: "superuser-password-set", on: theCatalog, do: `alter_role postgres "PASSWORD 'rotated'"`},
	{name: "superuser-read-only", on: theCatalog, do: `change "ALTER ROLE postgres SET default_transaction_read_only = on" "ALTER ROLE postgres RESET ALL"`},
	{name: "read-only-by-default", on: theCatalog, do: `for role in root app; do set_for $role default_transaction_read_only off; done; set_for ALL default_transaction_read_only on`},
	{name: "repl-expires-later", on: theCatalog, do: `alter_role repl "VALID UNTIL '2100-01-01' CONNECTION LIMIT 20"`},
	{name: "role-created", on: theCatalog, do: `change "CREATE ROLE reporter LOGIN VALID UNTIL '2020-01-01'" "DROP ROLE reporter"`},
	{name: "template-closed", on: theCatalog, do: `change "ALTER DATABASE template1 ALLOW_CONNECTIONS false" "ALTER DATABASE template1 ALLOW_CONNECTIONS true"`},

	// Rules. A restart applies those that are only edited.
	{name: "hba-block-removed", do: `replace $HBA '/^# BEGIN pgproxy/,/^# END pgproxy/d'; reload`, cause: "pg_hba.conf"},
	{name: "hba-block-removed-unloaded", do: `replace $HBA '/^# BEGIN pgproxy/,/^# END pgproxy/d'`, cause: "pg_hba.conf"},
	{name: "hba-rejects-replication", do: `prepend $HBA 'host replication all all reject'; reload`, cause: "pg_hba.conf"},
	{name: "hba-rejects-replication-unloaded", do: `prepend $HBA 'host replication all all reject'`, cause: "pg_hba.conf"},
	{name: "hba-rejects-monitor", do: `prepend $HBA 'host all pgproxy all reject'; reload`, cause: "pg_hba.conf"},
	{name: "hba-rejects-monitor-unloaded", do: `prepend $HBA 'host all pgproxy 10.77.0.0/24 reject'`, cause: "pg_hba.conf"},
	{name: "hba-local-password", do: `prepend $HBA 'local all postgres scram-sha-256'; reload`, cause: "pg_hba.conf"},
	{name: "hba-local-password-unloaded", do: `prepend $HBA 'local all postgres scram-sha-256'`, cause: "pg_hba.conf"},
	{name: "hba-unknown-map", do: `prepend $HBA 'local all postgres peer map=admins'; reload`, cause: "pg_hba.conf"},
	{name: "hba-typo", do: `append $HBA 'host all all 10.78.0.0/24 scram'`, cause: "pg_hba.conf"},
	{name: "hba-missing-list", do: `append $HBA 'host all @admins.txt 10.9.0.0/16 scram-sha-256'`, cause: "admins.txt"},
	{name: "hba-ldap-without-base", do: `append $HBA 'host all +ldap 10.9.0.0/16 ldap ldapserver=ldap.invalid'`, cause: "pg_hba.conf"},
	{name: "hba-client-certificate-unloaded", do: `configure "ssl_ca_file = '$CERTIFICATE'"; prepend $HBA 'host all all 10.77.0.0/24 reject'; prepend $HBA 'hostssl all all 10.77.0.0/24 scram-sha-256 clientcert=verify-full'`, cause: "pg_hba.conf"},
	{name: "hba-removed", do: `remove $HBA`, cause: "pg_hba.conf"},
	{name: "hba-unreadable", do: `give_to_root 600 $HBA`, cause: "pg_hba.conf"},
	{name: "hba-rule-added", do: `append $HBA 'host app app 10.78.0.0/24 scram-sha-256'; reload`},
	{name: "hba-rejects-others-unloaded", do: `prepend $HBA 'host all all 10.79.0.0/16 reject'; prepend $HBA 'host all intern all reject'`, note: "unprepared"},
	{name: "ident-typo", do: `append $CONF/pg_ident.conf 'admins root'`},

	// Settings.
	{name: "conf-syntax-error", do: `configure "work_mem = 4 MB"`, cause: "postgresql.conf"},
	{name: "conf-unknown-setting", do: `configure "wal_keep_segments = 64"; reload`, cause: "wal_keep_segments"},
	{name: "conf-invalid-value", do: `configure "wal_compression = fast"`, cause: "wal_compression"},
	{name: "conf-missing-include", do: `configure "include 'tuning.conf'"`, cause: "tuning.conf"},
	{name: "conf-missing-locale", do: `configure "lc_monetary = 'de_DE.UTF-8'"`, cause: "lc_monetary"},
	{name: "conf-unreadable", do: `give_to_root 600 $CONF/postgresql.conf`, cause: "postgresql.conf"},
	{name: "conf-directory-removed", do: `remove $CONF/conf.d`, cause: "conf.d"},
	{name: "conf-other-data-directory", do: `configure "data_directory = '/srv/main'"`, cause: "data_directory|/srv/main"},
	{name: "conf-other-hba-file", do: `configure "hba_file = '/etc/postgresql/hba.conf'"`, cause: "hba.conf"},
	{name: "reset-all", on: thePrimary, do: `for name in $(sed -n 's/ = .*//p' $DATA/postgresql.auto.conf | grep -v ^synchronous); do keep_setting $name; done; sql "ALTER SYSTEM RESET ALL"; reload`, cause: "listen_addresses"},
	{name: "listen-on-localhost", do: `alter_system listen_addresses localhost`, cause: "listen_addresses"},
	{name: "port-changed", do: `alter_system port 5433`}, // The agent passes the port itself.
	{name: "wal-level-minimal", do: `alter_system wal_level minimal; reload`, cause: "wal_level"},
	{name: "no-wal-senders", do: `alter_system max_wal_senders 0`, cause: "max_wal_senders"},
	{name: "no-slots", do: `alter_system max_replication_slots 0`, cause: "max_replication_slots"},
	{name: "hot-standby-off", do: `configure "hot_standby = off"`, cause: "hot_standby"},
	{name: "all-connections-reserved", do: `configure "superuser_reserved_connections = 500"`, cause: "superuser_reserved_connections"},
	{name: "huge-pages-required", do: `configure "huge_pages = on"; configure "huge_page_size = 1GB"`, cause: "huge_pages"},
	{name: "shared-buffers-too-large", do: `configure "shared_buffers = 4TB"`, cause: "shared_buffers"},
	{name: "standby-read-only", on: aStandby, do: `configure "default_transaction_read_only = on"; reload`, cause: "default_transaction_read_only"},
	{name: "log-directory-missing", do: `configure "logging_collector = on"; configure "log_directory = '/var/log/database/main'"`, cause: "log_directory"},
	{name: "log-directory-private", do: `create_directory 700 /var/log/pgaudit; configure "logging_collector = on"; configure "log_directory = '/var/log/pgaudit'"`, cause: "/var/log/pgaudit"},
	{name: "wal-size-too-small", do: `configure "min_wal_size = 16MB"`, cause: "min_wal_size"},
	{name: "stack-too-deep", do: `configure "max_stack_depth = 64MB"`, cause: "max_stack_depth"},
	{name: "two-recovery-targets", on: aStandby, do: `configure "recovery_target_name = drill"; configure "recovery_target_time = '2020-01-01 00:00:00+00'"`, cause: "recovery[ _]target"},
	{name: "abbreviations-missing", do: `configure "timezone_abbreviations = Company"`, cause: "Company|timezone_abbreviations"},
	{name: "pg-ctl-options-typo", do: `append $CONF/pg_ctl.conf "pg_ctl_options = '-o \"-c log_conections=on\"'"`, cause: "log_conections|pg_ctl.conf"},
	{name: "pg-ctl-server-option-typo", do: `append $CONF/pg_ctl.conf "pg_ctl_options = '-o --log_conections=on'"`, cause: "log_conections"},
	{name: "log-filename-in-missing-directory", do: `configure "logging_collector = on"; configure "log_filename = 'audit/pg.log'"`, cause: "log_filename"},
	{name: "wal-level-below-slot", on: thePrimary, do: `change "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')" "SELECT pg_drop_replication_slot('cdc')"; configure "wal_level = replica"; reload`, cause: "wal_level"},
	{name: "recovery-end-command-missing", on: aStandby, do: `configure "recovery_end_command = '/usr/local/bin/after-promotion'"; reload`},
	{name: "work-mem-raised", do: `alter_system work_mem 9MB; reload`},
	{name: "shared-buffers-raised", do: `configure "shared_buffers = 144MB"`},
	{name: "custom-setting", do: `configure "app.tenant = 'none'"; configure "log_min_duration_statement = 5s"; reload`},
	{name: "optional-include", do: `configure "include_if_exists 'tuning.conf'"`},
	{name: "pid-file-unwritable", do: `configure "external_pid_file = '/run/nowhere/pg.pid'"`},
	{name: "csv-log-in-data", do: `configure "logging_collector = on"; configure "log_directory = log"; configure "log_file_mode = 0600"; configure "log_destination = csvlog"`, lasting: true},
	{name: "quiet-syslog", do: `configure "log_destination = syslog"; configure "syslog_facility = LOCAL1"; configure "log_min_messages = panic"; configure "log_line_prefix = '%m [%p] %q%u@%d '"; reload`},
	{name: "unread-files-in-conf-directory", do: `create $CONF/conf.d/old.conf.disabled nonsense; create $CONF/conf.d/.hidden.conf nonsense`},
	{name: "invalid-value-overridden", do: `configure "work_mem = lots"; configure "work_mem = 8MB"`},
	{name: "huge-pages-tried", do: `configure "huge_pages = try"; configure "shared_buffers = 160MB"`},
	{name: "archiving-turned-on", do: `configure "archive_mode = on"`, lasting: true},
	{name: "full-page-writes-off", do: `alter_system full_page_writes off; reload`, note: "unprepared|durability"},

	// Files and their modes.
	{name: "data-world-writable", do: `set_mode 777 $DATA`, cause: "mode|permissions"},
	{name: "data-owned-by-root", do: `undo "chown postgres $DATA; chmod 700 $DATA"; chmod 770 $DATA; chown root $DATA`, cause: "own"},
	{name: "auto-conf-owned-by-root", do: `give_to_root 600 $DATA/postgresql.auto.conf`, cause: "postgresql.auto.conf"},
	{name: "auto-conf-immutable", do: `make_immutable $DATA/postgresql.auto.conf`, cause: "postgresql.auto.conf"},
	{name: "control-file-read-only", on: aStandby, do: `set_mode 400 $DATA/global/pg_control`, cause: "pg_control"},
	{name: "version-file-unreadable", do: `give_to_root 600 $DATA/PG_VERSION`, cause: "PG_VERSION"},
	{name: "wal-directory-read-only", do: `give_to_root 755 $DATA/pg_wal`, cause: "pg_wal"},
	{name: "slot-directory-read-only", do: `give_to_root 755 $DATA/pg_replslot`, cause: "pg_replslot"},
	{name: "empty-directory-removed", do: `remove_empty $DATA/pg_notify`, cause: "pg_notify"},
	{name: "twophase-directory-removed", do: `remove_empty $DATA/pg_twophase`, cause: "pg_twophase"},
	{name: "recovery-conf-left", do: `create $DATA/recovery.conf "standby_mode = on"; chown postgres $DATA/recovery.conf`, cause: "recovery.conf"},
	{name: "backup-label-left", on: thePrimary, do: `create $DATA/backup_label "START WAL LOCATION: 0/1000028 (file 000000010000000000000001)"; chown postgres $DATA/backup_label`, cause: "backup_label"},
	{name: "recovery-signal-left", on: thePrimary, do: `create $DATA/recovery.signal`, cause: "recovery.signal"},
	{name: "standby-signal-removed", on: aStandby, do: `remove $DATA/standby.signal`, cause: "standby.signal"},
	{name: "log-owned-by-root", do: `give_to_root 644 $LOG`},
	{name: "repl-password-file-changed", do: `replace /etc/pgproxy/repl.password 's/^/x/'`, cause: "repl.password"},
	{name: "monitor-password-file-removed", do: `remove /etc/pgproxy/monitor.password`, cause: "monitor.password"},
	{name: "secret-unreadable", do: `give_to_root 600 /etc/pgproxy/secret`, cause: "/etc/pgproxy/secret"},
	{name: "pgproxy-yaml-typo", do: `append /etc/pgproxy/pgproxy.yaml 'pol: {size: 5}'`, cause: "pol"},
	{name: "pgproxy-yaml-unreadable", do: `give_to_root 600 /etc/pgproxy/pgproxy.yaml`, cause: "pgproxy.yaml"},
	{name: "password-file-rewritten", do: `keep /etc/pgproxy/repl.password; printf '%s\r\n' "$(cat /etc/pgproxy/repl.password)" >/etc/pgproxy/repl.password`},
	{name: "data-group-readable", do: `set_mode 750 $DATA`},
	{name: "notes-in-data", do: `create $DATA/README "Ask the DBA first."`},
	{name: "private-file-in-data", do: `create $DATA/postgresql.auto.conf.bak; chmod 600 $DATA/postgresql.auto.conf.bak`, cause: "auto.conf.bak"},
	{name: "private-file-in-log-directory", do: `install -d -o postgres -g postgres -m 700 $DATA/log; create $DATA/log/old.tar.gz; chmod 600 $DATA/log/old.tar.gz`, cause: "old.tar.gz"},
	{name: "conf-private", do: `for file in $CONF/*.conf; do set_mode 600 $file; done; set_mode 700 $CONF/conf.d`},
	{name: "log-rotated", do: `cp $LOG /var/tmp/rotated.log; : >$LOG`}, // log-disk-full may leave no room beside the log
	{name: "temporary-files-cleaned", do: `find /tmp /var/tmp -xdev -type f -delete`},

	// Sockets and shared memory.
	{name: "socket-removed", do: `remove /run/postgresql/.s.PGSQL.5432`, cause: `\.s\.PGSQL|socket`},
	{name: "socket-directory-read-only", do: `give_to_root 755 /run/postgresql`, cause: "/run/postgresql"},
	{name: "socket-directory-moved", do: `configure "unix_socket_directories = '/tmp'"`, cause: "unix_socket_directories"},
	{name: "socket-directory-missing", do: `configure "unix_socket_directories = '/var/run/postgresql, /srv/sockets'"`, cause: "/srv/sockets"},
	{name: "socket-directories-quoted", do: `alter_system unix_socket_directories '/var/run/postgresql,/tmp'`, cause: "unix_socket_directories"},
	{name: "socket-group-missing", do: `configure "unix_socket_group = dba"; configure "unix_socket_permissions = 0770"`, cause: "dba"},
	{name: "shared-memory-read-only", do: `set_mode 755 /dev/shm`, cause: "/dev/shm"},
	{name: "socket-directory-added", do: `configure "unix_socket_directories = '/var/run/postgresql, /tmp'"`},

	// Programs and libraries.
	{name: "postgres-not-executable", do: `set_mode 644 $BIN/postgres`, cause: "cannot run postgres"},
	{name: "pg-ctl-removed", do: `remove $BIN/pg_ctl`, cause: "pg_ctl"},
	{name: "pg-controldata-truncated", do: `keep $BIN/pg_controldata; truncate -s 100 $BIN/pg_controldata`, cause: "pg_controldata"},
	{name: "pg-rewind-removed", do: `remove $BIN/pg_rewind`, cause: "pg_rewind"},
	{name: "pg-rewind-private", do: `set_mode 700 $BIN/pg_rewind`, cause: "pg_rewind"},
	{name: "pg-basebackup-removed", do: `remove $BIN/pg_basebackup`, cause: "pg_basebackup"},
	{name: "libpq-removed", do: `remove /usr/lib/*/libpq.so.5.*`, cause: "libpq"},
	{name: "libxml-removed", do: `remove /usr/lib/*/libxml2.so.2.*`, cause: "libxml2"},
	{name: "walreceiver-removed", do: `remove $LIB/libpqwalreceiver.so`, cause: "libpqwalreceiver"},
	{name: "walreceiver-private", do: `set_mode 600 $LIB/libpqwalreceiver.so`, cause: "libpqwalreceiver"},
	{name: "time-zones-removed", do: `remove /usr/share/postgresql/15/timezonesets`, cause: "timezone"},
	{name: "preload-missing", do: `configure "shared_preload_libraries = 'pg_stat_statements, timescaledb'"`, cause: "timescaledb"},
	{name: "preload-quoted", do: `alter_system shared_preload_libraries pg_stat_statements,auto_explain; reload`, cause: "pg_stat_statements,auto_explain"},
	{name: "preload-empty-name", do: `alter_system shared_preload_libraries ''`, cause: `shared_preload_libraries|file ""`},
	{name: "session-preload-missing", do: `configure "session_preload_libraries = absent"`, cause: "absent"},
	{name: "local-preload-missing", do: `configure "local_preload_libraries = absent"`, cause: "absent"},
	{name: "preload-added", do: `configure "shared_preload_libraries = pg_stat_statements"`},
	{name: "preload-hardening", do: `configure "shared_preload_libraries = 'pg_stat_statements,passwordcheck,auth_delay'"; configure "auth_delay.milliseconds = 100"`, lasting: true},
	{name: "unused-programs-removed", do: `remove $BIN/pg_dump; remove $LIB/hstore.so`},

	// Certificates. Debian's server has TLS with a self-signed certificate.
	{name: "key-world-readable", do: `set_mode 644 $KEY`, cause: "snakeoil.key"},
	{name: "key-removed", do: `remove $KEY`, cause: "snakeoil.key"},
	{name: "key-of-another-certificate", do: `keep $KEY; new_certificate /dev/null $KEY -nodes`, cause: "private key"},
	{name: "key-with-passphrase", do: `keep $KEY $CERTIFICATE; new_certificate $CERTIFICATE $KEY -passout pass:secret`, cause: "snakeoil.key"},
	{name: "certificate-truncated", do: `keep $CERTIFICATE; truncate -s 300 $CERTIFICATE`, cause: "snakeoil.pem"},
	{name: "ca-file-missing", do: `configure "ssl_ca_file = '/etc/ssl/company.pem'"`, cause: "company.pem"},
	{name: "revocation-list-missing", do: `configure "ssl_ca_file = '$CERTIFICATE'"; configure "ssl_crl_file = '$CONF/root.crl'"`, cause: "root.crl"},
	{name: "passphrase-command-fails", do: `create $CONF/enc.key; openssl pkey -in $KEY -aes256 -passout pass:secret -out $CONF/enc.key; chown postgres $CONF/enc.key; chmod 600 $CONF/enc.key; configure "ssl_key_file = '$CONF/enc.key'"; configure "ssl_passphrase_command = '/bin/false'"`, cause: "/bin/false"},
	{name: "dh-parameters-empty", do: `create $CONF/dh.pem; configure "ssl_dh_params_file = '$CONF/dh.pem'"`, cause: "DH parameters"},
	{name: "tls-versions-crossed", do: `configure "ssl_min_protocol_version = 'TLSv1.3'"; configure "ssl_max_protocol_version = 'TLSv1.2'"`, cause: "SSL protocol version"},
	{name: "tls-curve-list", do: `configure "ssl_ecdh_curve = 'X25519:secp384r1'"`, cause: "curve"},
	{name: "tls-ciphers-of-1.3", do: `configure "ssl_ciphers = 'TLS_AES_256_GCM_SHA384'"; reload`, cause: "cipher"},
	{name: "tls-security-level", do: `security_level 3`, cause: "key too small"},
	{name: "root-certificate-of-another-server", do: `append $CONF/environment "PGSSLMODE = 'require'"; create_directory 755 $VOLUME/.postgresql; new_certificate $VOLUME/.postgresql/root.crt /dev/null -nodes`, cause: "certificate verify failed"},
	{name: "certificate-renewed", do: `keep $KEY $CERTIFICATE; new_certificate $CERTIFICATE $KEY -nodes; reload`},
	{name: "certificate-with-byte-order-mark", do: `replace $CERTIFICATE '1s/^\(\xef\xbb\xbf\)\?/\xef\xbb\xbf/'`},
	{name: "tls-1.3-required", do: `configure "ssl_min_protocol_version = 'TLSv1.3'"; configure "ssl_prefer_server_ciphers = on"; reload`},

	// The server's user, and the units.
	{name: "key-group-removed", do: `keep /etc/group /etc/gshadow; usermod -G '' postgres`, cause: "ssl-cert"},
	{name: "socket-group-added", do: `keep /etc/group /etc/gshadow; groupadd dba; usermod -aG dba postgres; configure "unix_socket_group = dba"; finally systemctl restart pgproxy`, cause: "group"},
	{name: "service-disabled", do: `undo "systemctl --quiet enable pgproxy"; systemctl --quiet disable pgproxy`, cause: "systemctl enable pgproxy"},
	{name: "server-unit-enabled", do: `undo "systemctl --quiet disable postgresql@15-main"; systemctl --quiet enable postgresql@15-main`, cause: "postgresql@15-main"},
	{name: "account-locked", do: `keep /etc/passwd /etc/shadow; usermod -s /usr/sbin/nologin postgres; passwd -l postgres`},

	// Space and inodes.
	{name: "data-disk-nearly-full", do: `fill $VOLUME 2000`, cause: "free|space|full"},
	{name: "data-inodes-used-up", on: aStandby, do: `use_inodes $VOLUME 3`, cause: "inode"},
	{name: "log-disk-full", do: `fill /var/log/postgresql 0`},
	{name: "member-disk-nearly-full", do: `fill /var/lib/pgproxy 1000`, cause: "free|space|full"},
	{name: "shared-memory-full", do: `fill /dev/shm 0`},
	{name: "data-disk-half-full", do: `fill $VOLUME 800000`},

	// Names.
	{name: "listen-on-unknown-name", do: `alter_system listen_addresses 'localhost, db.invalid'`, cause: "listen_addresses"},
	{name: "listen-on-spare-name", do: `alter_system listen_addresses '0.0.0.0, db.invalid'`},
	{name: "host-renamed", do: `undo "hostname $(hostname)"; hostname renamed; append /etc/hosts '127.0.0.1 renamed'`},
	{name: "name-server-absent", do: `keep /etc/resolv.conf; echo 'nameserver 10.77.0.99' >/etc/resolv.conf`},

	// Firewalls. Most of them spare the connections that are open.
	{name: "firewall-drops-new-postgresql", firewall: "input iifname != lo tcp dport 5432" + newConnections + "drop", cause: closedServerPort},
	{name: "firewall-rejects-new-postgresql", firewall: "input iifname != lo tcp dport 5432" + newConnections + "reject with tcp reset", cause: closedServerPort},
	{name: "firewall-drops-outgoing-postgresql", firewall: "output oifname != lo tcp dport 5432" + newConnections + "drop", cause: "5432"},
	{name: "firewall-drops-new-members", firewall: "input iifname != lo tcp dport 9000" + newConnections + "drop", cause: "9000", unshortened: 15 * time.Second},
	{name: "firewall-drops-others", firewall: "input tcp dport { 22, 80 } drop"},

	// Load.
	{name: "server-busy", on: thePrimary, do: `for i in 1 2; do in_background nice $BIN/psql -d app -c 'SELECT count(*) FROM (SELECT generate_series(1, 1e8)) s'; done`},
	{name: "server-full", do: `fill_server`, note: "server_full", brief: true},
	{name: "table-locked", on: thePrimary, do: `in_background $BIN/psql -d app -c 'CREATE TABLE IF NOT EXISTS migrated ()' -c 'LOCK migrated; SELECT pg_sleep(60)'`},
	{name: "backup-running", do: `in_background $BIN/psql -d app -c "SELECT pg_backup_start('nightly', true)" -c 'SELECT pg_sleep(60)'`},
}
