package importer

// pgpoolRules covers every parameter of pgpool.conf, for pgpool-II 4.1 to 4.8.
var pgpoolRules = []rule{
	// Client connections.
	{Taken, "listen.address", nil, []string{"listen_addresses=localhost", "port=9999"}},
	{Taken, "listen.unix_socket_dir", nil, []string{"unix_socket_directories=/tmp", "socket_dir=/tmp"}},
	{Unsupported, "the socket always has the group of the user that runs pgproxy; use the HBA rules to restrict access", nil, []string{"unix_socket_group="}},
	{Taken, socketModeText, nil, []string{"unix_socket_permissions=0777"}},
	{Taken, "listen.max_clients", nil, []string{"reserved_connections=0"}},
	{NotNeeded, "clients do not have to wait for a free process", nil, []string{"listen_backlog_multiplier=2", "serialize_accept=off"}},
	{Taken, "listen.startup.timeout", loginTimeout, []string{"authentication_timeout=60s"}},
	{Taken, "limits[].idle and idle_in_transaction", idleLimit, []string{"client_idle_limit=0s"}},
	{NotNeeded, "clients can stay connected while a server is rebuilt", nil, []string{"client_idle_limit_in_recovery=0s"}},
	{Taken, "pool.size and pool.bounded", nil, []string{"num_init_children=32"}},
	{Taken, "backends[].max_connections, which is set to num_init_children times max_pool", nil, []string{"max_pool=4"}},
	{NotNeeded, "one process serves all clients", nil, []string{
		"process_management_mode=static", "process_management_strategy=gentle", "min_spare_children=5", "max_spare_children=10",
		"child_life_time=300s", "child_max_connections=0",
	}},
	// Passwords and TLS.
	{Taken, "auth.hba_file", nil, []string{"enable_pool_hba=off"}},
	{Taken, "auth.user_file and auth.user_file_only", nil, []string{"pool_passwd=pool_passwd", "allow_clear_text_frontend_auth=off"}},
	{Taken, "listen.tls and backend_tls.mode", nil, []string{"ssl=off"}},
	{Taken, "listen.tls.key_file", nil, []string{"ssl_key="}},
	{Taken, "listen.tls.cert_file", nil, []string{"ssl_cert="}},
	{Taken, "listen.tls.client_ca_file and backend_tls.ca_file", nil, []string{"ssl_ca_cert="}},
	{Unsupported, "no certificate is checked with these authorities; combine them into one file, and set backend_tls.ca_file to it", nil, []string{"ssl_ca_cert_dir="}},
	{Unsupported, "pgproxy does not read certificate revocation lists, so the HBA rules with the method cert now reject; to block a single client, set its role to NOLOGIN", nil, []string{"ssl_crl_file="}},
	{Unsupported, "pgproxy always uses TLS 1.2 or 1.3, with secure ciphers only", nil, []string{
		"ssl_ciphers=HIGH:MEDIUM:+3DES:!aNULL", "ssl_prefer_server_ciphers=off", "ssl_ecdh_curve=prime256v1",
		"ssl_dh_params_file=",
	}},
	{Unsupported, "remove the passphrase from the private key, and give its file mode 0600", nil, []string{"ssl_passphrase_command="}},
	// Connection pools.
	{Unsupported, "pgproxy keeps idle server connections; to close them sooner, lower pool.idle", nil, []string{"connection_cache=on"}},
	{Taken, "pool.idle", duration("pool.idle"), []string{"connection_life_time=0s"}},
	{NotNeeded, "pgproxy resets the session state itself before another client uses a server connection", nil, []string{"reset_query_list=ABORT; DISCARD ALL"}},
	// PostgreSQL servers.
	{Taken, "no key is needed, because pgproxy supports only streaming replication", clustering, []string{
		"backend_clustering_mode=streaming_replication", "master_slave_sub_mode=stream", "replication_mode=off",
	}},
	{Taken, "no key is needed, because pgproxy supports only streaming replication", nil, []string{"master_slave_mode=off"}},
	{Taken, "backends[].address", nil, []string{"backend_hostnameN=", "backend_portN=0"}},
	{Taken, "backends[].weight", nil, []string{"backend_weightN=0"}},
	{Taken, "agent.data_directory", nil, []string{"backend_data_directoryN="}},
	{Taken, "backends[].name", nil, []string{"backend_application_nameN="}},
	{Taken, "failover.mode", nil, []string{"backend_flagN="}},
	{NotNeeded, "used only by pgpool-II's native replication; pgproxy relies on PostgreSQL's streaming replication", nil, []string{
		"replicate_select=off", "insert_lock=on", "lobj_lock_table=", "replication_stop_on_mismatch=off",
		"failover_if_affected_tuples_mismatch=off",
	}},
	// Load balancing.
	{Taken, "balance.mode", balancing, []string{"load_balance_mode=on"}},
	{NotNeeded, "pgproxy balances each statement by default; set balance.mode to session to choose a server once per session", nil, []string{"statement_level_load_balance=off"}},
	{NotNeeded, "pgproxy parses each statement, so leading white space does not affect routing", nil, []string{"ignore_leading_white_space=on"}},
	{NotNeeded, "ordinary SQL comments do not prevent load balancing", nil, []string{"allow_sql_comments=off"}},
	{Taken, "balance.read_functions", functions("balance.read_functions"), []string{"read_only_function_list=", "white_function_list="}},
	{Taken, "balance.write_functions", functions("balance.write_functions"), []string{"write_function_list=", "black_function_list=nextval,setval"}},
	{Taken, "balance.primary_patterns", primaryPatterns, []string{"primary_routing_query_pattern_list=", "black_query_pattern_list="}},
	{Taken, "balance.redirects", nil, []string{
		"app_name_redirect_preference_list=", "database_redirect_preference_list=", "user_redirect_preference_list=",
	}},
	{Taken, "balance.transactions: until_write for every value, because reads on a standby see earlier writes (balance.consistency)", nil, []string{"disable_load_balance_on_write=transaction"}},
	{NotNeeded, "by default, reads on a standby see all earlier commits (balance.consistency)", nil, []string{
		"dml_adaptive_object_relationship_list=", "track_table_mutation_ttl_factor=5", "track_table_mutation_max_staleness=60000ms",
		"track_table_mutation_cold_start_duration=2000ms", "track_table_mutation_table_buckets=1024", "track_table_mutation_table_size=2048",
	}},
	{Unsupported, "use balance.max_lag, which limits a standby's lag in time instead of bytes (10 s by default)", nil, []string{"delay_threshold=0B"}},
	{Taken, "balance.max_lag", duration("balance.max_lag"), []string{"delay_threshold_by_time=0ms"}},
	{Unsupported, `pgproxy runs no command, and computes a standby's lag from the WAL positions; check that "pgproxy nodes" shows it`, nil, []string{
		"replication_delay_source_cmd=", "replication_delay_source_timeout=10s",
	}},
	{NotNeeded, "pgproxy skips a standby that lags too much, and sends the reads to the other servers", nil, []string{"prefer_lower_delay_standby=off"}},
	{NotNeeded, "pgproxy probes each server every second by default (health.interval)", nil, []string{"sr_check_period=10s"}},
	{NotNeeded, "pgproxy runs its checks as its own role (monitor.user)", nil, []string{"sr_check_user=", "sr_check_password=", "sr_check_database=postgres"}},
	{NotNeeded, `"pgproxy nodes" and the metrics show the lag of each standby`, nil, []string{"log_standby_delay=if_over_threshold"}},
	{NotNeeded, "pgproxy detects schema changes and refreshes its cached catalog automatically", nil, []string{
		"relcache_expire=0s", "relcache_size=256", "relcache_query_target=primary", "enable_shared_relcache=on",
	}},
	{NotNeeded, "pgproxy always detects temporary tables", nil, []string{"check_temp_table=catalog"}},
	{NotNeeded, "pgproxy always detects unlogged tables", nil, []string{"check_unlogged_table=on"}},
	// Query cache.
	{Unsupported, "pgproxy has no query cache, so every query runs on a server", nil, []string{"memory_cache_enabled=off"}},
	{NotNeeded, "used only by the query cache, which pgproxy does not have", nil, []string{
		"memqcache_method=shmem", "memqcache_memcached_host=localhost", "memqcache_memcached_port=11211",
		"memqcache_total_size=67108864B", "memqcache_max_num_cache=1000000", "memqcache_expire=0s",
		"memqcache_auto_cache_invalidation=on", "memqcache_maxcache=409600B", "memqcache_cache_block_size=1048576B",
		"memqcache_oiddir=/var/log/pgpool/oiddir", "cache_safe_memqcache_table_list=", "cache_unsafe_memqcache_table_list=",
		"white_memqcache_table_list=", "black_memqcache_table_list=", "clear_memqcache_on_escalation=on",
	}},
	// Health checks and failover.
	{NotNeeded, "pgproxy probes each server every second by default (health.interval)", nil, []string{"health_check_periodN=0s", "health_check_timeoutN=20s"}},
	{NotNeeded, "one failed probe does not cause a failover; pgproxy requires evidence that the server has failed", nil, []string{"health_check_max_retriesN=0", "health_check_retry_delayN=1s"}},
	{NotNeeded, "pgproxy runs its checks as its own role (monitor.user)", nil, []string{
		"health_check_userN=", "health_check_passwordN=", "health_check_databaseN=postgres",
	}},
	{NotNeeded, `to try out server failures, use "pgproxy demo"`, nil, []string{"health_check_test=off"}},
	{Unsupported, "health.timeout applies to probes, and connections for clients have a fixed timeout of 15 s", nil, []string{"connect_timeoutN=10000ms"}},
	{Taken, "failover.mode; pgproxy's agents promote a standby without a script, and on_event runs a command that only notifies", nil, []string{"failover_command="}},
	{NotNeeded, "pgproxy's agents point the standbys to the new primary, and rewind or rebuild them if necessary", nil, []string{"follow_primary_command=", "follow_master_command="}},
	{NotNeeded, `pgproxy's agents manage the replication slots, and on_event can run a command when a server returns`, nil, []string{"failback_command="}},
	{NotNeeded, "one broken connection does not cause a failover; pgproxy requires evidence that the server has failed", nil, []string{"failover_on_backend_error=on", "fail_over_on_backend_error=on"}},
	{NotNeeded, "after a clean shutdown of the primary, pgproxy waits for failover.restart_wait before it fails over", nil, []string{"failover_on_backend_shutdown=off"}},
	{NotNeeded, "pgproxy sends writes only to the primary that is recorded in the cluster state", nil, []string{"detach_false_primary=off"}},
	{NotNeeded, "pgproxy keeps searching until it finds a primary", nil, []string{"search_primary_node_timeout=300s"}},
	{NotNeeded, "pgproxy automatically uses a server again when it returns", nil, []string{"auto_failback=off", "auto_failback_interval=60s"}},
	{NotNeeded, `pgproxy's agents rebuild servers without scripts; to start a rebuild, run "pgproxy recover NAME"`, nil, []string{
		"recovery_user=", "recovery_password=", "recovery_database=postgres", "recovery_1st_stage_command=",
		"recovery_2nd_stage_command=", "recovery_timeout=90s",
	}},
	// Watchdog.
	{Taken, "watchdog", nil, []string{"use_watchdog=off"}},
	{Taken, "watchdog.members", nil, []string{
		"hostnameN=localhost", "wd_portN=0", "wd_hostname=", "other_pgpool_hostnameN=localhost", "other_wd_portN=0",
	}},
	{NotNeeded, "all members accept clients on the same port (listen.address)", nil, []string{"pgpool_portN=0", "other_pgpool_portN=0"}},
	{Taken, "watchdog.listen", nil, []string{"wd_listen_address=", "wd_listen_port=0"}},
	{NotNeeded, "the import generates a new cluster secret (watchdog.secret_file)", nil, []string{"wd_authkey="}},
	{NotNeeded, "pgproxy assigns the virtual IP to a member that can reach the primary", nil, []string{"wd_priority=1"}},
	{NotNeeded, `use "pgproxy watchdog" to see the state of the members`, nil, []string{"wd_ipc_socket_dir=/tmp"}},
	{Taken, "vip", nil, []string{"delegate_ip=", "delegate_IP="}},
	{Taken, "vip[].interface", nil, []string{"if_up_cmd=/usr/bin/sudo /sbin/ip addr add $_IP_$/24 dev eth0 label eth0:0"}},
	{NotNeeded, "pgproxy adds, announces and removes the virtual IP without external commands", nil, []string{
		"if_down_cmd=/usr/bin/sudo /sbin/ip addr del $_IP_$/24 dev eth0", "if_cmd_path=/sbin",
		"arping_cmd=/usr/bin/sudo /usr/sbin/arping -U $_IP_$ -w 1 -I eth0", "arping_path=/usr/sbin",
	}},
	{Taken, "vip[].check", nil, []string{"trusted_servers="}},
	{NotNeeded, "pgproxy checks the gateways without an external command", nil, []string{"trusted_server_command=ping -q -c3 %h", "ping_path=/bin"}},
	{Unsupported, "put your own command in vip[].up; pgpool-II's sample script is not needed, because the previous holder releases the virtual IP automatically", nil, []string{"wd_escalation_command="}},
	{Unsupported, "put your own command in vip[].down", nil, []string{"wd_de_escalation_command="}},
	{NotNeeded, "a failover always requires a majority of the members", nil, []string{
		"failover_when_quorum_exists=on", "failover_require_consensus=on", "allow_multiple_failover_requests_from_node=off",
	}},
	{Unsupported, "pgproxy needs more than half of the members; if you have an even number, add a witness", nil, []string{"enable_consensus_with_half_votes=off"}},
	{Unsupported, `pgproxy never removes members automatically; use "pgproxy watchdog remove NAME"`, nil, []string{
		"wd_remove_shutdown_nodes=off", "wd_lost_node_removal_timeout=0s", "wd_no_show_node_removal_timeout=0s",
		"wd_initial_node_showup_time=0s",
	}},
	{NotNeeded, "pgproxy always monitors the network interface of the virtual IP", nil, []string{"wd_monitoring_interfaces_list="}},
	{Taken, "watchdog.members[].other_addresses", nil, []string{"heartbeat_hostnameN=", "heartbeat_destinationN="}},
	{NotNeeded, "the members always exchange Raft heartbeats (watchdog.heartbeat)", nil, []string{
		"wd_lifecheck_method=heartbeat", "wd_interval=10s", "wd_heartbeat_port=9694", "wd_heartbeat_keepalive=2s",
		"wd_heartbeat_deadtime=30s", "wd_heartbeat_listen_addresses=", "wd_heartbeat_listen_port=0",
		"heartbeat_portN=0", "heartbeat_deviceN=", "heartbeat_destination_portN=0", "wd_life_point=3",
		"wd_lifecheck_query=SELECT 1", "wd_lifecheck_dbname=template1", "wd_lifecheck_user=", "wd_lifecheck_password=",
	}},
	// Administration, logging and file locations.
	{Taken, "pcp.listen, if use_watchdog is on", nil, []string{"pcp_listen_addresses=localhost", "pcp_port=9898"}},
	{NotNeeded, "pcp.unix_socket sets the path of the administration socket", nil, []string{"pcp_socket_dir=/tmp"}},
	{NotNeeded, "pgproxy logs to standard error, which systemd sends to the journal", nil, []string{
		"log_destination=stderr", "logging_collector=off", "log_directory=/tmp/pgpool_logs",
		"log_filename=pgpool-%Y-%m-%d_%H%M%S.log", "log_file_mode=0600", "log_truncate_on_rotation=off",
		"log_rotation_age=1440min", "log_rotation_size=10240kB", "syslog_facility=local0", "syslog_ident=pgpool",
	}},
	{NotNeeded, "pgproxy writes structured log lines, as text or JSON (log.format)", nil, []string{"log_line_prefix=%m: %a pid %p: ", "log_error_verbosity=default"}},
	{Taken, "log.level", logLevel, []string{"log_min_messages=warning"}},
	{NotNeeded, "pgproxy forwards the servers' messages to clients", nil, []string{"client_min_messages=notice"}},
	{NotNeeded, "log.connections is on by default", nil, []string{"log_connections=off", "log_disconnections=off"}},
	{NotNeeded, "the pgproxy log identifies clients by IP address", nil, []string{"log_hostname=off"}},
	{NotNeeded, `"pgproxy events" shows which user ran each administrative command`, nil, []string{"log_pcp_processes=off"}},
	{Unsupported, `set log_statement in PostgreSQL instead; log.slow logs slow statements, and "pgproxy sessions" shows the running ones`, nil, []string{"log_statement=off"}},
	{Unsupported, "run SHOW pgproxy_route in a session to see where its last statement ran, and why", nil, []string{"log_per_node_statement=off", "notice_per_node_statement=off"}},
	{Unsupported, "pgproxy does not log protocol messages; for more detail in its log, set log.level to debug", nil, []string{"log_client_messages=off", "log_backend_messages=none"}},
	{NotNeeded, "systemd tracks the process without a PID file", nil, []string{"pid_file_name=/var/run/pgpool/pgpool.pid"}},
	{NotNeeded, "pgproxy keeps its state in data_dir", nil, []string{"logdir=", "work_dir=/tmp"}},
}

// removedFromPgpool lists the parameters that only versions before 4.1 have. Old files often still contain them.
var removedFromPgpool = []string{
	"debug_level", "print_timestamp", "ifconfig_path", "pcp_timeout", "backend_socket_dir", "replication_timeout", "replication_strict",
	"enable_query_cache", "parallel_mode", "pgpool2_hostname",
	"system_db_hostname", "system_db_port", "system_db_dbname", "system_db_schema", "system_db_user", "system_db_password",
}
