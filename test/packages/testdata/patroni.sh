# Configures Patroni on h1, h2 or h3, with synchronous_mode and an empty data directory. It starts etcd on h1.
set -e
name=$(cat /etc/hostname)
address=10.77.0.1${name#h}
systemctl stop postgresql@15-main
sed -i 's/^auto$/manual/' /etc/postgresql/15/main/start.conf
rm -rf /var/lib/postgresql/15/main/*

# pg_hba is the last key, so that the test can append lines.
cat >/etc/patroni/15-main.yml <<END
scope: 15-main
name: $name
watchdog: {mode: "off"}
restapi: {listen: "$address:8008", connect_address: "$address:8008"}
etcd: {host: "10.77.0.11:2379"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 5, synchronous_mode: true}
  initdb: [{encoding: UTF8}, {locale: C.UTF-8}]
postgresql:
  listen: "*:5432"
  connect_address: $address:5432
  use_unix_socket: true
  data_dir: /var/lib/postgresql/15/main
  config_dir: /etc/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /var/lib/postgresql/15-main.pgpass
  basebackup: [{checkpoint: fast}]
  parameters: {unix_socket_directories: /var/run/postgresql}
  authentication: {superuser: {username: postgres}, replication: {username: repl, password: secret}}
  pg_hba:
  - local all postgres peer
  - host replication repl all scram-sha-256
END

if [ "$name" = h1 ]; then
	# Patroni 3.0 can return the leader key to a replaced leader with etcd's API v3.
	cat >/etc/default/etcd <<-END
		ETCD_ENABLE_V2=true
		ETCD_LISTEN_CLIENT_URLS=http://$address:2379
		ETCD_ADVERTISE_CLIENT_URLS=http://$address:2379
	END
	systemctl start etcd
fi
