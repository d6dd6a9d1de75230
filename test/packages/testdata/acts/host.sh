# shellcheck shell=sh
# The vocabulary of the acts in acts_list_test.go. Each function that changes something also says how to undo that.

VOLUME=/var/lib/postgresql DATA=/var/lib/postgresql/15/main CONF=/etc/postgresql/15/main
# shellcheck disable=SC2034 # The acts use these.
BIN=/usr/lib/postgresql/15/bin LIB=/usr/lib/postgresql/15/lib LOG=/var/log/postgresql/postgresql-15-main.log \
	HBA=$CONF/pg_hba.conf KEY=/etc/ssl/private/ssl-cert-snakeoil.key CERTIFICATE=/etc/ssl/certs/ssl-cert-snakeoil.pem
cd /

# undo prints a command. The test runs these commands in reverse order, whether or not advice has repaired the act.
undo() { printf 'undo: %s\n' "$*"; }
# finally prints a command that runs after those of undo.
finally() { printf 'finally: %s\n' "$*"; }

# own_disks runs before the boot, and gives the directories that acts fill a file system of their own.
own_disks() {
	mkdir /var/lib/pgproxy
	for dir in $VOLUME /var/log/postgresql /var/lib/pgproxy; do
		cp -a $dir /tmp/moved
		mount -t tmpfs -o size=2g,nr_inodes=100k tmpfs $dir
		cp -aT /tmp/moved $dir
		rm -r /tmp/moved
	done
}

# sql runs statements as the superuser root, in a database of its own, so that it survives acts on the others.
sql() { $BIN/psql -XqAt -v ON_ERROR_STOP=1 -d "${DATABASE:-rescue}" -c "$1"; }

# undo_sql is like undo for a statement.
undo_sql() { undo "DATABASE=${DATABASE:-rescue} sql '$(printf %s "$1" | sed "s/'/'\\\\''/g")'"; }

# change runs the first statement, and undoes it with the second.
change() { sql "$1" && undo_sql "$2"; }

# keep_role restores the attributes and the password of a role, and creates it again if necessary.
keep_role() {
	undo_sql "$(sql "SELECT format('ALTER ROLE %I LOGIN %s CONNECTION LIMIT -1 VALID UNTIL ''infinity'' PASSWORD %L', rolname,
		CASE WHEN rolreplication THEN 'REPLICATION' END, rolpassword) FROM pg_authid WHERE rolname = '$1'")"
}
alter_role() { keep_role "$1" && sql "ALTER ROLE $1 $2"; }
set_for() { change "ALTER ROLE $1 SET $2 = $3" "ALTER ROLE $1 RESET $2"; }
keep_grants() { undo "pgproxy setup-sql --replication repl | $BIN/psql -Xq -v ON_ERROR_STOP=1 -d postgres"; }
drop_role() { keep_role "$1" && keep_grants && DATABASE=postgres sql "DROP OWNED BY $1; DROP ROLE $1"; }

postmaster() { head -n 1 $DATA/postmaster.pid; }
# server_log prints the file that the server is using, which is not $LOG if that was unwritable at its start.
server_log() { cat "/proc/$(postmaster)/fd/2"; }
reload() { kill -HUP "$(postmaster)"; }

# keep restores the contents, the owner and the mode of files.
keep() {
	for file; do
		copy=$(mktemp /root/kept.XXXXXX)
		cp -a "$file" "$copy"
		undo "cp -a $copy $file"
	done
}
keep_mode() { undo "chown $(stat -Lc %U:%G "$1") $1; chmod $(stat -Lc %a "$1") $1"; }
set_mode() { keep_mode "$2" && chmod "$1" "$2"; }
give_to_root() { keep_mode "$2" && chown root:root "$2" && chmod "$1" "$2"; }
append() { keep "$1" && printf '%s\n' "$2" >>"$1"; }
prepend() { keep "$1" && sed -i "1i $2" "$1"; }
replace() { keep "$1" && sed -i "$2" "$1"; }
create() { undo "rm -f $1" && echo "${2:-}" >"$1"; }
create_directory() { undo "rm -r $2" && install -d -m "$1" "$2"; }

# set_attributes does the work of chattr, which the clean Debian lacks. The ioctl is FS_IOC_SETFLAGS.
# shellcheck disable=SC2016 # These are Perl's variables.
set_attributes() { perl -e 'open(F, $ARGV[1]) && ioctl(F, 0x40086602, $flags = pack("l!", $ARGV[0])) or die "$ARGV[1]: $!\n"' "$@"; }
# make_immutable also provides a chattr that can only remove attributes, for the advice.
make_immutable() {
	create /usr/local/bin/chattr "$(printf '%s\n' '#!/bin/sh' '. /root/host.sh' "[ \"\$*\" = '-ia $1' ] && set_attributes 0 $1")"
	chmod 755 /usr/local/bin/chattr
	undo "set_attributes 0 $1" && set_attributes 16 "$1"
}

# remove renames a file within its file system, so that even a socket or a running program can return.
remove() { undo "test -e $1 || mv ${1%/*}/.removed-${1##*/} $1; rm -rf ${1%/*}/.removed-${1##*/}" && mv "$1" "${1%/*}/.removed-${1##*/}"; }
remove_empty() { undo "install -d -o postgres -g postgres -m 700 $1" && rmdir "$1"; }

# configure adds a line to postgresql.conf. Advice may override it with ALTER SYSTEM, which would hide a later act.
configure() {
	undo "if grep -q '^${1%% *} = ' $DATA/postgresql.auto.conf; then sql 'ALTER SYSTEM RESET ${1%% *}'; fi"
	append $CONF/postgresql.conf "$1"
}

# keep_setting restores a setting's line in postgresql.auto.conf. The agent writes other lines of that file.
keep_setting() {
	value=$(sed -n "s/^$1 = //p" $DATA/postgresql.auto.conf)
	undo_sql "ALTER SYSTEM SET $1 = ${value:-DEFAULT}"
}
alter_system() { keep_setting "$1" && sql "ALTER SYSTEM SET $1 = '$2'"; }

# new_certificate writes a self-signed certificate and its key. Further arguments are options of openssl req.
new_certificate() {
	certificate=$1 key=$2
	shift 2
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj "/CN=$(hostname)" -days 365 -out "$certificate" -keyout /root/new.key "$@" 2>/dev/null
	cat /root/new.key >"$key"
}

# security_level sets OpenSSL's security level for all programs of the host.
security_level() {
	replace /etc/ssl/openssl.cnf 's/^\[openssl_init\]/&\nssl_conf = ssl/'
	printf '[ssl]\nsystem_default = hardened\n[hardened]\nCipherString = DEFAULT:@SECLEVEL=%s\n' "$1" >>/etc/ssl/openssl.cnf
}

# fill leaves only the given number of kilobytes on the file system of a directory, and use_inodes that of inodes.
fill() {
	undo "mount -o remount,size=$(df -k --output=size "$1" | tail -n 1 | tr -d ' ')k $1"
	size=$(($(df -k --output=used "$1" | tail -n 1) + $2))
	mount -o "remount,size=$((size > 0 ? size : 1))k" "$1" # For tmpfs, a size of 0 means no limit.
}
use_inodes() {
	undo "mount -o remount,nr_inodes=100k $1"
	mount -o "remount,nr_inodes=$(($(df --output=iused "$1" | tail -n 1) + $2))" "$1"
}

# in_background runs a command until the act is undone.
in_background() {
	unit=act-$(cat /proc/sys/kernel/random/uuid)
	systemd-run --quiet --collect --unit "$unit" -E PGPASSWORD=secret "$@"
	undo "! systemctl is-active --quiet $unit || systemctl stop $unit"
}

# fill_server takes all connections that are left for ordinary roles, and each one that becomes free.
fill_server() {
	# shellcheck disable=SC2016 # These are Perl's variables.
	in_background setpriv --reuid nobody perl -MIO::Socket::UNIX -e '
		$login = pack("N", 3 << 16) . "user\0nobody\0database\0app\0\0";
		while ($s = IO::Socket::UNIX->new("/run/postgresql/.s.PGSQL.5432")) {
			print $s pack("N", 4 + length $login), $login;
			for ($type = ""; $type !~ /[EZ]/ && read($s, $head, 5); read($s, $body, $length - 4)) { ($type, $length) = unpack("aN", $head) }
			if ($type eq "Z") { push @held, $s } else { select(undef, undef, undef, 0.1) }
		}'
	timeout 30 sh -c "until setpriv --reuid nobody $BIN/psql -d app -c '' 2>&1 | grep -q 'remaining connection slots'; do sleep 0.1; done"
}
