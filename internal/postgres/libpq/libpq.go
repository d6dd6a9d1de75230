// Package libpq handles the differences between pgx and libpq, PostgreSQL's own client library. It filters
// the connection keywords that pgx would mistake for server settings, and removes environment variables that
// are meant for other clients. See "Database Connection Control Functions" and "Environment Variables" in the
// PostgreSQL manual.
package libpq

import (
	"cmp"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// ParseConfig parses a libpq connection string. pgx sends every keyword that it does not know to the server
// as a setting, and the server rejects keywords such as keepalives_idle. ParseConfig therefore drops all of
// them except the three that are session settings (see isSetting).
func ParseConfig(conninfo string) (*pgconn.Config, error) {
	cfg, err := pgconn.ParseConfig(conninfo)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(cfg.RuntimeParams, func(name, _ string) bool { return !isSetting(name) })
	return cfg, nil
}

// connectionKeywords lists the libpq keywords, up to PostgreSQL 19, that pgx does not know.
var connectionKeywords = map[string]bool{
	"hostaddr": true, "fallback_application_name": true, "replication": true, "load_balance_hosts": true,
	"keepalives": true, "keepalives_idle": true, "keepalives_interval": true, "keepalives_count": true, "tcp_user_timeout": true,
	"sslcompression": true, "sslcrl": true, "sslcrldir": true, "sslkeylogfile": true, "requirepeer": true,
	"ssl_min_protocol_version": true, "ssl_max_protocol_version": true,
	"gssencmode": true, "gsslib": true, "gssdelegation": true, "scram_client_key": true, "scram_server_key": true,
	"oauth_issuer": true, "oauth_client_id": true, "oauth_client_secret": true, "oauth_scope": true, "oauth_ca_file": true,
}

// UnknownKeywords returns the keywords in a connection string that libpq would reject. It returns an error if
// the string cannot be parsed or has an invalid value.
func UnknownKeywords(conninfo string) ([]string, error) {
	// Supply a TCP host, because pgx does not validate sslmode for a Unix socket.
	cfg, err := pgconn.ParseConfig("host=any user=any " + conninfo)
	if err != nil {
		return nil, err
	}
	var all []string
	for name := range cfg.RuntimeParams {
		if !isSetting(name) && !connectionKeywords[name] {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return all, nil
}

// Reason returns the text of a pgx parse error without the connection string that it quotes, which may
// contain a password.
func Reason(err error) string {
	text := err.Error()
	if i := strings.LastIndex(text, "`: "); i >= 0 {
		return text[i+len("`: "):]
	}
	return text
}

// isSetting reports whether a libpq keyword is sent to the server in the startup message.
func isSetting(name string) bool {
	return name == "application_name" || name == "client_encoding" || name == "options"
}

var applicationName = regexp.MustCompile(`(?:^|\s)(fallback_)?application_name\s*=\s*('(?:[^'\\]|\\.)*'|\S+)`)

// ApplicationName returns the application_name in a keyword/value connection string, or else its
// fallback_application_name. It returns "" if the string has neither.
func ApplicationName(conninfo string) string {
	name := ""
	for _, m := range applicationName.FindAllStringSubmatch(conninfo, -1) {
		if m[1] == "" {
			return unquote(m[2])
		}
		name = unquote(m[2])
	}
	return name
}

var keywordValue = regexp.MustCompile(`(\w+)\s*=\s*('(?:[^'\\]|\\.)*'|\S+)`)

// Value returns the value of a keyword in a keyword/value connection string, or "" if it has none.
func Value(conninfo, keyword string) (value string) {
	for _, m := range keywordValue.FindAllStringSubmatch(conninfo, -1) {
		if m[1] == keyword {
			value = unquote(m[2])
		}
	}
	return value
}

// ClientCertificate returns the value of sslcert in a keyword/value connection string, or "" if it has none.
func ClientCertificate(conninfo string) (path string) { return Value(conninfo, "sslcert") }

// OffersCertificate reports whether a connection with these options has a client certificate: sslcert, or else libpq's
// default file. The parsed configuration does not tell, because pgx loads the certificate during each handshake.
func OffersCertificate(conninfo string) bool {
	cfg, err := pgconn.ParseConfig("host=any user=any " + conninfo)
	if err != nil || cfg.TLSConfig == nil || cfg.SSLCertMode == "disable" {
		return false
	}
	_, err = os.Stat(cmp.Or(ClientCertificate(conninfo), os.ExpandEnv("$HOME/.postgresql/postgresql.crt")))
	return err == nil
}

var receiverName = regexp.MustCompile(`(?:^| )(fallback_)?application_name=(.*?)(?: [a-z_]+=|$)`)

// ReceiverName is like ApplicationName, but parses pg_stat_wal_receiver.conninfo, in which values are not
// quoted.
func ReceiverName(conninfo string) string {
	name := ""
	for rest := conninfo; ; {
		m := receiverName.FindStringSubmatchIndex(rest)
		if m == nil {
			return name
		}
		if name = rest[m[4]:m[5]]; m[2] < 0 {
			return name
		}
		rest = rest[m[5]:]
	}
}

// Quote returns value as it must be written in a keyword/value connection string. It adds quotes only where they are
// needed.
func Quote(value string) string {
	if value != "" && !strings.ContainsAny(value, " \t\n\v\f\r'\\") {
		return value
	}
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
}

// unquote removes the quotes and escapes from a value in a connection string (PostgreSQL manual,
// "Keyword/Value Connection Strings").
func unquote(s string) string {
	if strings.HasPrefix(s, "'") {
		s = s[1 : len(s)-1]
	}
	return Unescape(s)
}

// Unescape removes the backslash escapes that connection strings and password files use. A trailing backslash
// is kept.
func Unescape(s string) string {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+1 < len(s) {
			i++
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

// IsVariable reports whether name looks like one of libpq's environment variables. Their names start with PG
// and, except for PGCONNECT_TIMEOUT, have no underscore. PGDATA is excluded because it belongs to the server,
// and PGPROXY because scripts use it for the pgproxy binary.
func IsVariable(name string) bool {
	rest, ok := strings.CutPrefix(name, "PG")
	return ok && (!strings.Contains(rest, "_") && rest != "DATA" && rest != "PROXY" || rest == "CONNECT_TIMEOUT")
}

// ForgetEnvironment unsets libpq's environment variables in this process. Call it at startup. Containers
// often set them for tools such as psql, but pgx would apply them to every connection. PGSERVICE alone can
// make all connections fail.
func ForgetEnvironment() {
	for _, e := range os.Environ() {
		if name, _, _ := strings.Cut(e, "="); IsVariable(name) {
			os.Unsetenv(name)
		}
	}
}
