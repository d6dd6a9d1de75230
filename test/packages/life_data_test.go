package packages

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const virtualIP = "10.77.0.100"

// A dataKind is one kind of objects in the database app.
type dataKind struct {
	name   string
	create string // runs as a superuser, with the role app
	change string // runs as the application after each step; $N is a new number
	read   string // returns the same rows on each server
}

// The table log exists in every life. It is in the tablespace, if there is one.
var logTable = dataKind{
	create: "CREATE TABLE log (n int PRIMARY KEY)",
	change: "INSERT INTO log VALUES ($N)",
	read:   "SELECT n FROM log ORDER BY n; SELECT spcname FROM pg_class, pg_tablespace t WHERE relname = 'log' AND t.oid = reltablespace",
}

var dataKinds = []dataKind{{
	name: "partitions",
	create: `CREATE TABLE parted (n int PRIMARY KEY, serial bigserial) PARTITION BY RANGE (n);
		CREATE TABLE parted_low PARTITION OF parted FOR VALUES FROM (0) TO (3); CREATE TABLE parted_rest PARTITION OF parted DEFAULT`,
	change: "INSERT INTO parted VALUES ($N)",
	read:   "SELECT tableoid::regclass, * FROM parted ORDER BY n",
}, {
	name:   "large-objects",
	create: "SELECT lo_from_bytea(5000, '')",
	change: "SELECT lo_from_bytea(5000 + $N, convert_to(repeat('$N', 9000), 'UTF8')), lo_put(5000, $N, 'x')",
	read:   "SELECT oid, lomowner::regrole, md5(lo_get(oid)) FROM pg_largeobject_metadata ORDER BY oid",
}, {
	name:   "unlogged", // Only the primary has the rows, so checkUnlogged reads them.
	create: "CREATE UNLOGGED TABLE scratch (n int PRIMARY KEY)",
	change: "DELETE FROM scratch; INSERT INTO scratch VALUES ($N)",
	read:   "SELECT relpersistence FROM pg_class WHERE relname = 'scratch'",
}, {
	name: "extensions",
	create: `CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE TABLE mails (address citext UNIQUE, body text);
		CREATE INDEX ON mails USING gin (body gin_trgm_ops); RESET ROLE; CREATE EXTENSION pg_stat_statements`,
	change: "INSERT INTO mails VALUES ('User$N@Example.org', 'message $N')",
	read:   "SELECT * FROM mails WHERE body LIKE '%message%' ORDER BY address; SELECT count(*) > 0 FROM pg_stat_statements",
}, {
	name: "expression-indexes",
	create: `CREATE FUNCTION folded(word text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(word); END';
		CREATE TABLE words (word text); CREATE UNIQUE INDEX ON words (folded(word))`,
	change: "INSERT INTO words VALUES ('Öl $N'), ('Zebra $N'), ('ofen $N')",
	read:   "SELECT word FROM words ORDER BY folded(word)", // The order depends on the locale.
}, {
	name: "own-settings",
	create: `RESET ROLE; ALTER DATABASE app SET timezone = 'Asia/Tokyo'; ALTER ROLE app SET statement_timeout = '20s';
		ALTER ROLE app IN DATABASE app SET search_path = "$user", public, extra; ALTER DATABASE postgres SET lock_timeout = '5s'`,
	change: "SELECT 1 / (current_setting('timezone') = 'Asia/Tokyo' AND current_setting('statement_timeout') = '20s')::int",
	read: `SELECT datname, rolname, setconfig FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
		LEFT JOIN pg_roles r ON r.oid = setrole WHERE rolname IS NULL OR rolname = 'app' ORDER BY 1, 2`,
}}

// forData returns a script with one statement for each kind of data in the life.
func (l *life) forData(statement func(dataKind) string) string {
	script := statement(logTable)
	for _, kind := range dataKinds {
		if l.has(kind.name) {
			script += ";\n" + statement(kind)
		}
	}
	return script
}

func (l *life) createData() {
	script := l.forData(func(k dataKind) string { return "SET ROLE app; " + k.create })
	if l.has("tablespace") {
		script += "; ALTER TABLE log SET TABLESPACE fast"
	}
	l.mustAsk(l.auditor("h1"), script)
}

// readData returns the data of a server. It reads through the indexes.
func (l *life) readData(name string) (string, error) {
	return l.ask(l.auditor(name), "SET enable_seqscan = off; "+l.forData(func(k dataKind) string { return k.read }))
}

// changeData commits a change of each kind as the application, and makes the primary's data the expected data.
func (l *life) changeData(address string) {
	l.t.Helper()
	l.want.changes++
	script := l.forData(func(k dataKind) string { return k.change })
	l.mustAsk(l.application(address), strings.ReplaceAll(script, "$N", fmt.Sprint(l.want.changes)))
	l.want.timeline = l.timeline()
	var err error
	if l.want.data, err = l.readData(l.primary); err != nil {
		l.t.Fatal(err)
	}
	if got := l.mustAsk(l.auditor(l.primary), "SELECT count(*) FROM log"); got != fmt.Sprintln(l.want.changes) {
		l.t.Fatalf("%s has %s rows, want %d", l.primary, got, l.want.changes)
	}
}

// A visit is a login of the life's client. With TLS, it verifies the server's certificate.
type visit struct {
	address, role, password, database string
	tls                               bool
}

func (l *life) hasTLS() bool { return l.has("tls-apart") || l.has("tls-with-settings") }

func (l *life) application(address string) visit {
	return visit{address, "app", password, "app", l.hasTLS()}
}

// auditor returns the login of a superuser directly on a host's server.
func (l *life) auditor(name string) visit { return l.auditorAt(addressOf(name) + ":5432") }

func (l *life) auditorAt(address string) visit {
	return visit{address, "auditor", password, "app", l.hasTLS()}
}

// ask runs a script, and returns the rows of all its statements, with "|" between the columns.
func (l *life) ask(v visit, script string) (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 20*time.Second)
	defer cancel()
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("postgres://%s:%s@%s/%s?sslmode=disable&connect_timeout=5", v.role, v.password, v.address, v.database))
	if err != nil {
		return "", err
	}
	if cfg.DialFunc = l.client.DialContext; v.tls {
		ca, err := os.ReadFile(l.disks.outside(l.disks.dir + "/nfs/ca.crt"))
		if err != nil {
			return "", err
		}
		cfg.TLSConfig = &tls.Config{ServerName: cfg.Host, RootCAs: x509.NewCertPool()}
		cfg.TLSConfig.RootCAs.AppendCertsFromPEM(ca)
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, script).ReadAll()
	var rows strings.Builder
	for _, result := range results {
		for _, row := range result.Rows {
			fmt.Fprintf(&rows, "%s\n", bytes.Join(row, []byte("|")))
		}
	}
	return rows.String(), err
}

func (l *life) mustAsk(v visit, script string) string {
	l.t.Helper()
	rows, err := l.ask(v, script)
	if err != nil {
		l.t.Fatalf("%s at %s: %v", script, v.address, err)
	}
	return rows
}
