# Puts the pair under Pacemaker's control. Run it with "host" on both hosts, and then with "resources" on h1.
case $1 in
host)
	cat >/etc/corosync/corosync.conf <<-END
		totem {
		    version: 2
		    cluster_name: pg
		    token: 20000
		}
		nodelist {
		$(for i in 1 2; do printf 'node {\nring0_addr: 10.88.0.%d\nname: h%d\nnodeid: %d\n}\n' $i $i $i; done)
		}
		quorum {
		    provider: corosync_votequorum
		    two_node: 1
		}
	END
	systemctl enable --now corosync pacemaker
	;;
resources)
	crm --force configure load update - <<-END
		property stonith-enabled=false
		op_defaults timeout=180s
		primitive drbd ocf:linbit:drbd params drbd_resource=r0 op monitor interval=59s role=Promoted op monitor interval=61s role=Unpromoted
		clone disk drbd meta promotable=true notify=true
		primitive fs ocf:heartbeat:Filesystem params device=/dev/drbd0 directory=/data fstype=ext4 options=noatime
		primitive pg ocf:heartbeat:pgsql params pgctl=/usr/lib/postgresql/15/bin/pg_ctl pgdata=/data/pg logfile=/var/log/postgresql/drbd.log
		primitive vip ocf:heartbeat:IPaddr2 params ip=10.88.0.101 cidr_netmask=24 nic=eth0
		group db fs pg vip
		colocation with-disk inf: db disk:Promoted
		order after-disk Mandatory: disk:promote db:start
		location on-h1 db inf: h1
	END
	;;
esac
