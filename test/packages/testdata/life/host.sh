# shellcheck shell=sh
# What the packages and the operator do on a host of a drawn life. life.script sets DRAW, the layout's variables, and
# PACKAGED, which is the version of PostgreSQL in the drawn release of Debian.
# The rpm layouts are imitations on Debian: paths, units and default settings, without rpm or SELinux.

WAL=/disk/wal/$V TABLESPACE=/disk/spaces/fast ARCHIVE=/nfs/archive/$V BASE=/nfs/base
cd /
has() { case ,$DRAW, in *,$1,*) ;; *) return 1 ;; esac }
has_tls() { has tls-apart || has tls-with-settings; }
if has group-access; then MODE=750; else MODE=700; fi
if has tls-apart; then CERTIFICATES=/etc/pki/db; else CERTIFICATES=$CONF; fi
if has red-hat; then VOLUME=${DATA%/*}; else VOLUME=${DATA%/*/*}; fi # It has the data directories of all versions.
owned() { install -d -o "$OWNER" -g "$OWNER" -m $MODE "$@"; }

# as_owner runs a command as the server's user, with the environment that the profile of an own build sets.
as_owner() {
	if has own-build; then set -- env "PATH=$BIN:$PATH" "PGHOST=$SOCKET" "PGUSER=$SUPERUSER" PGDATABASE=postgres "$@"; fi
	sudo -u "$OWNER" "$@"
}

# make_image runs before the first boot. It turns the clean Debian into a host on which PostgreSQL $V is installed.
make_image() {
	case $OTHER in /tmp/*) ln -s /dev/null /etc/systemd/system/tmp.mount ;; esac # Debian 13 would hide the other versions.
	if ! has debian; then
		mkdir /usr/src/postgresql
		mv "/usr/lib/postgresql/$PACKAGED"/* /usr/src/postgresql/
		rm -rf /etc/postgresql* /etc/init.d/postgresql /etc/rc?.d/*postgresql /var/lib/postgresql /var/log/postgresql /usr/lib/postgresql \
			/usr/share/postgresql-common /usr/lib/tmpfiles.d/postgresql* /lib/systemd/system/postgresql* /lib/systemd/system/pg_* \
			/lib/systemd/system-generators/postgresql* /etc/systemd/system/*.wants/postgresql* /usr/sbin/pg_* /usr/bin/pg_* /etc/debian_version
		find /usr/bin -lname '*/pg_wrapper' -delete
	elif [ "$V" != "$PACKAGED" ]; then
		rm -r "/etc/postgresql/$PACKAGED" "/var/lib/postgresql/$PACKAGED"
	fi
	if has own-build; then
		userdel postgres
		useradd -u 2000 -m "$OWNER"
		owned /srv/db
	elif ! has debian; then
		usermod -d /var/lib/pgsql postgres
		owned /var/lib/pgsql
		echo 'd /run/postgresql 755 postgres postgres' >/usr/lib/tmpfiles.d/postgresql.conf
	fi
	if has locale-german; then
		flock /nfs sh -c 'test -d /nfs/de_DE.utf8 || localedef -i de_DE -f UTF-8 /nfs/de_DE.utf8'
		cp -r /nfs/de_DE.utf8 /usr/lib/locale/
	fi
	if ! has debian || [ "$V" != "$PACKAGED" ]; then install_programs; fi
	if ! has debian; then write_unit; fi
	if has pgbackrest; then configure_pgbackrest; fi
	if has linked-wal; then owned /disk/wal "$WAL"; fi
	if has tablespace; then owned /disk/spaces $TABLESPACE; fi
	if has mount-point; then
		rm -rf "$DATA"
		owned "${DATA%/*}" "$DATA" /disk/data
		echo "/disk/data $DATA none bind" >>/etc/fstab
	elif ! has debian; then
		owned "${DATA%/*}" "$DATA"
	fi
	# Debian's cluster cannot start while its directory is empty.
	if has debian && [ "$V" = "$PACKAGED" ] && has mount-point; then echo manual >"$CONF/start.conf"; fi
	if has data-volume; then make_volume; fi
	if has slow-checkpoint || has slow-replay; then echo /nfs/slow_disk.so >/etc/ld.so.preload; fi
}

# make_volume moves $VOLUME to a network volume, which is attached late in each boot and hides a copy of its files. Any process of
# PostgreSQL that runs while the volume is attached or detached is recorded in /disk/without-volume.
make_volume() {
	cp -a "$VOLUME" /disk/volume
	echo "/disk/volume $VOLUME none bind,nofail,_netdev,x-systemd.requires=volume.service" >>/etc/fstab
	record="-/bin/sh -c 'grep -sx -e postgres -e postmaster /proc/[0-9]*/comm >>/disk/without-volume'"
	cat >/etc/systemd/system/volume.service <<-END
		[Unit]
		DefaultDependencies=no
		Conflicts=shutdown.target
		Before=shutdown.target
		[Service]
		Type=oneshot
		RemainAfterExit=yes
		ExecStart=/bin/sh -ec 'find $VOLUME -mindepth 1 -delete; cp -aT /disk/volume $VOLUME; sleep 5'
		ExecStart=$record
		ExecStop=$record
	END
}

# install_programs does what the package or the build of version $V does. Like an update, it replaces each program
# with a new file. The programs look for their libraries next to $BIN.
install_programs() {
	from=/usr/src/postgresql
	if [ "$V" != "$PACKAGED" ]; then
		from=$OTHER/$V/usr/lib/postgresql/$V
		ln -sfn "$OTHER/$V/usr/share/postgresql/$V" "/usr/share/postgresql/$V"
		# The package would bring a newer postgresql-common than Debian 11 has.
		if has debian; then sed -i /^stats_temp_directory/d /etc/postgresql-common/createcluster.conf; fi
	fi
	mkdir -p "$BIN" "${BIN%/*}/lib"
	cp -a --remove-destination "$from"/bin/* "$BIN"
	ln -sfn "$from"/lib/* "${BIN%/*}/lib"
	if [ "$BIN" = "/usr/pgsql-$V/bin" ]; then ln -sf "$BIN/psql" /usr/bin; fi
}

# install_next_version installs version $V next to the one that is running.
install_next_version() {
	if [ -e "$BIN/postgres" ]; then return; fi
	install_programs
	if has debian; then pg_createcluster "$V" main --start -- --no-sync; fi
	if has pgdg || has red-hat; then
		(DRAW=pgdg,$DRAW UNIT=postgresql-$V DATA=/var/lib/pgsql/$V/data && write_unit && owned "${DATA%/*}" "$DATA")
	fi
	owned "$ARCHIVE"
	systemctl daemon-reload
}

# after_upgrade changes the paths that the manual leaves to the operator.
after_upgrade() {
	if has pgbackrest; then configure_pgbackrest; fi
	if has red-hat || has own-build; then write_unit && systemctl daemon-reload; fi
}

# update_programs installs a minor release without apt. The scripts of an rpm package restart an active unit.
update_programs() {
	if [ -e "/nfs/update/postgresql-$V.deb" ]; then
		for package in /nfs/update/*.deb; do
			dpkg-deb --fsys-tarfile "$package" | tar -x -C / --keep-directory-symlink --transform "s,^./usr/lib/postgresql\(/$V\)\?,./usr/src/postgresql,"
		done
	fi
	install_programs
	if has pgdg || has red-hat; then systemctl daemon-reload && systemctl try-restart "$UNIT"; fi
}

# write_unit writes the unit of PGDG's or Red Hat's package, or one like the example in PostgreSQL's manual.
write_unit() {
	package="Group=$OWNER
OOMScoreAdjust=-1000
Environment=PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj PG_OOM_ADJUST_VALUE=0
ExecStartPre=/usr/bin/test -f \${PGDATA}/PG_VERSION"
	file=/lib/systemd/system/$UNIT.service program=$BIN/postgres
	if has pgdg; then
		own="$package
Environment=PGDATA=$DATA/
ExecStart=$program -D \${PGDATA}
Restart=on-failure
TimeoutStartSec=0
TimeoutStopSec=1h"
	elif has red-hat; then
		if [ "$V" -le 15 ]; then program=$BIN/postmaster; fi
		own="$package
Environment=PGDATA=$DATA
ExecStart=$program -D \${PGDATA}
TimeoutSec=0"
	else
		file=/etc/systemd/system/$UNIT.service own="ExecStart=$program -D $DATA
Restart=on-failure
TimeoutSec=infinity"
	fi
	cat >"$file" <<-END
		[Unit]
		After=network-online.target
		$(if has data-volume; then echo "RequiresMountsFor=$VOLUME"; fi)
		[Service]
		Type=notify
		User=$OWNER
		$own
		ExecReload=/bin/sh -c 'kill -HUP \$MAINPID'
		KillMode=mixed
		KillSignal=SIGINT
		[Install]
		WantedBy=multi-user.target
	END
}

configure_pgbackrest() {
	ln -sf "$OTHER/18/bin/pgbackrest" /usr/bin/
	cat >/etc/pgbackrest.conf <<-END
		[global]
		repo1-path=/nfs/pgbackrest
		repo1-retention-full=9
		repo1-bundle=y
		compress-type=lz4
		log-level-file=off
		start-fast=y
		link-all=y
		[main]
		pg1-path=$DATA
		pg1-user=$SUPERUSER
		pg1-socket-path=$SOCKET
	END
}

# archive_command prints a command that accepts a file again only if it is identical.
archive_command() {
	if has pgbackrest; then
		echo 'pgbackrest --stanza=main archive-push %p'
	else
		echo "cmp -s %p $ARCHIVE/%f || { test ! -e $ARCHIVE/%f && cp %p $ARCHIVE/%f.\$\$ && mv $ARCHIVE/%f.\$\$ $ARCHIVE/%f; }"
	fi
}

# make_certificates creates a CA, and one certificate for all hosts.
make_certificates() {
	new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
	$new -x509 -days 365 -keyout /nfs/ca.key -out /nfs/ca.crt -subj /CN=ca
	echo "subjectAltName=$(printf 'IP:10.77.0.%s,' 11 12 13 14)IP:10.77.0.100" >/nfs/extensions
	$new -keyout /nfs/server.key -subj /CN=db |
		openssl x509 -req -days 365 -CA /nfs/ca.crt -CAkey /nfs/ca.key -CAcreateserial -extfile /nfs/extensions -out /nfs/server.crt
}

install_certificates() {
	if has tls-apart; then mkdir -p $CERTIFICATES; fi
	install -o "$OWNER" -g "$OWNER" -m 600 /nfs/server.key "$CERTIFICATES"
	install -o "$OWNER" -g "$OWNER" -m 640 /nfs/server.crt /nfs/ca.crt "$CERTIFICATES"
}

tls_settings() {
	in=$CERTIFICATES/
	if [ "$CERTIFICATES" = "$DATA" ]; then in=''; fi
	printf '%s\n' 'ssl = on' "ssl_cert_file = '${in}server.crt'" "ssl_key_file = '${in}server.key'" "ssl_ca_file = '${in}ca.crt'"
}

# prepare_standby prepares a new host for pgproxy join, which copies only those certificates that are in the data directory.
prepare_standby() {
	# The network namespace may still have sockets of a lost machine, and Debian 11 would then choose the next port.
	if has debian && [ ! -d "$CONF" ]; then pg_createcluster "$V" main --port 5432 --start -- --no-sync; fi
	if has tls-apart || { has tls-with-settings && has debian; }; then install_certificates; fi
}

# first_server creates the server that is in use before pgproxy.
first_server() {
	set -- --no-sync --encoding UTF8 --auth-local peer --auth-host scram-sha-256
	locale=C.UTF-8 client=host map=''
	if has locale-german; then locale=de_DE.UTF-8; fi
	if has locale-icu && [ "$V" -ge 15 ]; then set -- "$@" --locale-provider icu --icu-locale sv-SE; fi
	if has linked-wal; then set -- "$@" --waldir "$WAL"; fi
	if has group-access; then set -- "$@" --allow-group-access; fi
	if has debian; then
		systemctl stop "$UNIT"
		rm -rf "$CONF" "${DATA:?}"/*
		pg_createcluster "$V" main --locale $locale -o ssl=off -- "$@"
		chmod $MODE "$DATA"
	else
		as_owner "$BIN/initdb" -D "$DATA" -U "$SUPERUSER" --locale $locale "$@"
	fi
	{
		echo "listen_addresses = '*'"
		if has own-build; then
			echo "unix_socket_directories = '$SOCKET'"
		elif ! has debian; then
			printf '%s\n' "unix_socket_directories = '$SOCKET, /tmp'" 'logging_collector = on' "log_filename = 'postgresql-%a.log'" \
				'log_truncate_on_rotation = on' 'log_rotation_size = 0'
		fi
		if has extensions; then echo "shared_preload_libraries = 'pg_stat_statements'"; fi
		if has_tls; then
			client=hostssl
			make_certificates >&2
			install_certificates
			tls_settings
		fi
		if ! has archive-shared && { has cp || has pgbackrest; }; then printf '%s\n' 'archive_mode = on' "archive_command = '$(archive_command)'"; fi
	} >>"$CONF/postgresql.conf"
	if has own-build; then
		map=map=admin
		echo "admin $OWNER $SUPERUSER" >>"$CONF/pg_ident.conf"
	fi
	cat >"$CONF/pg_hba.conf" <<-END
		local all,replication $SUPERUSER peer $map
		$client app app 10.77.0.50/32 scram-sha-256
		$client all auditor 10.77.0.50/32 scram-sha-256
		host all all all reject
	END
	owned /nfs/archive "$ARCHIVE" /nfs/pgbackrest
	if ! has debian; then systemctl enable "$UNIT"; fi
	systemctl start "$UNIT"
	as_owner psql -q -c "CREATE ROLE app LOGIN PASSWORD 'secret'" -c "CREATE ROLE auditor LOGIN SUPERUSER PASSWORD 'secret'" -c 'CREATE DATABASE app OWNER app'
	if has tablespace; then as_owner psql -q -c "CREATE TABLESPACE fast OWNER app LOCATION '$TABLESPACE'"; fi
	if has pgbackrest; then as_owner pgbackrest --stanza=main stanza-create; fi
}

# take_backup runs on the primary's host.
take_backup() {
	if has pgbackrest; then
		as_owner pgbackrest --stanza=main --type=full backup
	else
		rm -rf $BASE
		as_owner "$BIN/pg_basebackup" -h "$SOCKET" -D $BASE -Ft -c fast --no-sync
	fi
}

# unpack_backup fills the empty directories from the backup of pg_basebackup, as PostgreSQL's manual describes. Its
# argument is the recovery target, if there is one.
unpack_backup() {
	as_owner tar -xpf $BASE/base.tar -C "$DATA"
	if has tablespace; then as_owner tar -xpf $BASE/[0-9]*.tar -C $TABLESPACE; fi
	if has linked-wal; then as_owner sh -ec "mv $DATA/pg_wal/* $WAL; rmdir $DATA/pg_wal; ln -s $WAL $DATA/pg_wal"; fi
	as_owner tar -xpf $BASE/pg_wal.tar -C "$DATA/pg_wal/"
	if has group-access; then chmod -R g+rX "$DATA/pg_wal/"; fi # That archive does not have the server's modes.
	if has cp; then
		install -o "$OWNER" -g "$OWNER" -m 640 /dev/null "$DATA/recovery.signal"
		printf '%s\n' "restore_command = 'cp $ARCHIVE/%f %p'" ${1:+"recovery_target_time = '$1'" "recovery_target_action = 'promote'"} >>"$DATA/postgresql.auto.conf"
	fi
}

# restore_all restores the backup with all archived WAL on a new host, and starts a server that does not archive.
restore_all() {
	prepare_standby
	if has debian; then
		systemctl stop "$UNIT"
		rm -rf "${DATA:?}"/*
		echo 'host all auditor 10.77.0.50/32 scram-sha-256' >>"$CONF/pg_hba.conf"
	fi
	if has pgbackrest; then as_owner pgbackrest --stanza=main restore; else unpack_backup; fi
	printf '%s\n' 'archive_mode = off' 'hot_standby = off' "listen_addresses = '*'" >>"$DATA/postgresql.auto.conf"
	if has debian; then
		if has extensions; then echo "shared_preload_libraries = 'pg_stat_statements'"; fi
		if has_tls; then tls_settings; fi
	fi >>"$DATA/postgresql.auto.conf"
	systemctl start "$UNIT"
}

# check_files prints what is wrong with the server's files and programs.
check_files() {
	if has data-volume && ! mountpoint -q "$VOLUME"; then echo "$VOLUME is not mounted"; fi
	if [ -s /disk/without-volume ]; then echo 'PostgreSQL has run without its volume'; fi
	if has mount-point && ! mountpoint -q "$DATA"; then echo "$DATA is not a mount point"; fi
	if has linked-wal; then
		case $(readlink "$DATA/pg_wal") in /disk/wal/*) ;; *) echo "$DATA/pg_wal is not a link into /disk/wal" ;; esac
	fi
	if has tablespace && [ "$(readlink "$DATA"/pg_tblspc/*)" != $TABLESPACE ]; then echo "the tablespace is not in $TABLESPACE"; fi
	# A backup by a member of the group skips or does not need the excepted files.
	if has group-access; then
		find -L "$DATA" \( -name log -o -name 'pgsql_tmp*' \) -prune -o ! -name server.key ! -perm -g=r -printf 'the group cannot read %p\n'
	fi
	# Only the server's user may follow the link of a process. It ends in "(deleted)" if an update has replaced the program.
	program=$(setpriv --reuid "$OWNER" --regid "$OWNER" --clear-groups readlink "/proc/$(head -n 1 "$DATA/postmaster.pid")/exe")
	if [ "$program" != "$BIN/postgres" ]; then echo "the server runs $program"; fi
}

# check_shutdown fails if the server has outlasted the host's units or its volume. The shutdown has unmounted the volume.
check_shutdown() {
	if has data-volume; then DATA=/disk/volume${DATA#"$VOLUME"}; fi
	! grep -Hs -m 1 . "$DATA/postmaster.pid" /disk/data/postmaster.pid /disk/without-volume | grep .
}

# damage prints the log lines with which a server begins crash recovery, or an agent a rebuild or a rewind.
damage() {
	{
		journalctl -q --no-pager -o short-precise
		grep -rhs --include '*.log' '' /var/log/postgresql /var/lib/pgproxy* "$VOLUME" || true # Not each layout has all of them.
	} | sed -En '/database system (shutdown )?was interrupted|Datenbanksystem wurde .*unterbrochen|msg="(rebuild|rewind)\b/p'
}

# retired_state prints the state of the data directory that pgproxy leave has kept.
retired_state() {
	if has mount-point; then set -- "$DATA"; else set -- "$DATA.left"; fi
	"$BIN/pg_controldata" "$1" | grep 'cluster state'
}

# fingerprint prints what a refused command must not change.
fingerprint() {
	head -n 3 "$DATA/postmaster.pid"
	ls -di "$DATA" "$DATA"/PG_VERSION "${DATA%/*}"/* "${DATA%/*/*}"/*
	find /etc/pgproxy /etc/postgresql /etc/systemd/system /var/lib/pgproxy-shared "$DATA"/*.conf -type f 2>/dev/null | sort | xargs md5sum
}

# logs prints the given number of lines of each log.
logs() {
	set +e
	pgproxy status
	journalctl -q --no-pager -o short-precise -n "$1" -u pgproxy -u "$UNIT"
	tail -v -n "$1" /var/log/postgresql/*.log "$DATA"/log/* "$DATA"/*.log /var/lib/pgproxy/agent/*.log 2>/dev/null
	if [ "$1" -gt 100 ]; then tail -v -n 99 /etc/pgproxy/pgproxy.yaml "$DATA/postgresql.auto.conf"; ls -la "$DATA" "${DATA%/*}" /disk/*; fi
}
