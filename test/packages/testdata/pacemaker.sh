# Sets up h1, h2 and h3 for Pacemaker's pgsql resource agent. Run it with "host" on all hosts, then with "primary" on h1, and
# then with "standby" on the others. pacemaker.xml defines the resources: the agent with rep_mode=sync, and three virtual IPs.
set -e
case $1 in
host)
	cat >/etc/postgresql/15/main/conf.d/replication.conf <<-END
		listen_addresses = '*'
		wal_log_hints = on
		wal_keep_size = 256MB
	END
	cat >>/etc/postgresql/15/main/pg_hba.conf <<-END
		host  replication  repl  10.77.0.0/24  scram-sha-256
		host  all          app   10.77.0.0/24  scram-sha-256
	END
	sed -i 's/^auto$/manual/' /etc/postgresql/15/main/start.conf
	systemctl stop postgresql@15-main
	cat >/etc/corosync/corosync.conf <<-END
		totem {
		    version: 2
		    cluster_name: pg
		    transport: knet
		}
		nodelist {
		$(for i in 1 2 3; do printf 'node {\nring0_addr: 10.77.0.1%d\nname: h%d\nnodeid: %d\n}\n' $i $i $i; done)
		}
		quorum {
		    provider: corosync_votequorum
		}
	END
	# Debian 12's crm_attribute parses -INFINITY after a -p without a value as the options -I and -N.
	sed -i 's|crm_attribute -p \$@|crm_attribute -p "$OCF_RESOURCE_INSTANCE" $@|' /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs
	;;
primary)
	systemctl start postgresql@15-main
	cd /
	sudo -u postgres psql -q -c "CREATE ROLE repl REPLICATION LOGIN PASSWORD 'secret'" \
		-c "CREATE ROLE app LOGIN PASSWORD 'secret'" -c "CREATE DATABASE app OWNER app"
	;;
standby)
	cd /
	sudo -u postgres sh -ec 'rm -rf /var/lib/postgresql/15/main/*
		PGPASSWORD=secret pg_basebackup -h 10.77.0.11 -U repl -D /var/lib/postgresql/15/main -c fast'
	;;
esac
