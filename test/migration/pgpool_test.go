package migration

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPgpool compares pgpool-II with the imported pgproxy for generated configurations.
func TestPgpool(t *testing.T) {
	s := newStage(t)
	eachSeed(t, 2, 30, func(t *testing.T, d dice) {
		configuration := s.pgpoolFiles(t, d)
		x := s.withPgpool(t, configuration)
		admitted := x.compareLogins(t, x.matrix(d, "app", "anna"), pgpoolDifferences(configuration["pool_passwd"]))
		if len(admitted) > 0 {
			x.compareCrowds(t, admitted[0])
		}
	})
}

// withPgpool starts pgpool-II and the imported pgproxy.
func (s *stage) withPgpool(t *testing.T, configuration files) comparison {
	x := comparison{stage: s, old: s.newProxy(t, configuration)}
	x.old.start(t, x.old.listens, peer(t, "pgpool"), "-n", "-f", x.old.path("pgpool.conf"), "-F", x.old.path("pcp.conf"), "-a", x.old.path("pool_hba.conf"))
	x.imported, x.differences = s.migrate(t, configuration, "pgpool.conf")
	return x
}

// pgpoolDifferences lists the differences by which pgproxy refuses clients that pgpool-II admits.
func pgpoolDifferences(poolPasswd string) []difference {
	// listed returns the password in the user's first entry.
	listed := func(user string) string {
		_, rest, _ := strings.Cut(poolPasswd, "\n"+user+":TEXT")
		first, _, _ := strings.Cut(rest, "\n")
		return first
	}
	return []difference{
		{"listens only on 127.0.0.1", func(c client) bool { return c.via == viaOtherAddress }},
		{"all clients now need a password", func(c client) bool { return c.password != cmp.Or(listed(c.user), password(c.user)) }},
		{"now needs its password on the servers", func(c client) bool { return listed(c.user) == "" && c.password == "other" }},
		{"only the users of pool_passwd can log in", func(c client) bool { return c.password == "" || c.password != listed(c.user) }},
	}
}

// pgpoolFiles generates pgpool.conf and its related files.
func (s *stage) pgpoolFiles(t *testing.T, d dice) files {
	server := []*pgtest.Server{s.strict, s.trusting}[d.IntN(2)]
	settings := []string{
		pgpoolBase(t, server),
		d.pick("listen_addresses = '127.0.0.1'", "listen_addresses = '127.0.0.1,127.0.0.2'", "listen_addresses = ''"),
		d.maybe(2, "unix_socket_directories = '{dir}'", "unix_socket_directories = '/tmp'"),
		d.pick("num_init_children = 2", "num_init_children = '4'  max_pool = 1", "num_init_children = 5\nreserved_connections = 2"),
		d.pick("enable_pool_hba = on", "enable_pool_hba = true", "enable_pool_hba = 1", "", "allow_clear_text_frontend_auth = on"),
		d.maybe(2, "ssl = on"), "ssl_cert = 'proxy.crt'", "ssl_key = '{dir}/proxy.key'",
	}
	passwords := "lookup:TEXT" + password("lookup") + "\n"
	for _, name := range []string{"anna", "bert", "service", "anna", stranger} {
		passwords += d.pick(name+":TEXT"+password(name)+"\n", name+":TEXT"+password(name)+"\n", d.maybe(2, name+":TEXTother\n"))
	}
	passwords += strings.Join(patterns, ":TEXTother\n") + ":TEXTother\n"
	var rules strings.Builder
	for range 1 + d.IntN(4) {
		fmt.Fprintln(&rules, strings.Replace(d.pick("local X", "host X 127.0.0.1/32", "host X 127.0.0.0/8", "hostnossl X all", "host X 127.0.0.2 255.255.255.255"), "X",
			d.pick("all", "all", "app", "sameuser", "samerole")+" "+d.pick("all", "all", "anna", "bert,carl", "boss,+anna,anna"), 1),
			d.pick("trust", "md5", "scram-sha-256", "scram-sha-256", "password", "reject"))
	}
	rules.WriteString(d.maybe(2, "host all all all scram-sha-256\n"))
	return files{"pgpool.conf": strings.Join(settings, "\n") + "\n", "pool_passwd": passwords, "pool_hba.conf": rules.String(), "pcp.conf": ""}
}

// pgpoolBase returns the lines that every pgpool.conf needs.
func pgpoolBase(t *testing.T, server *pgtest.Server) string {
	return strings.Join([]string{
		"backend_clustering_mode = 'streaming_replication'", "backend_hostname0 = '127.0.0.1'", fmt.Sprintf("backend_port0 = %d", server.Port), "backend_weight0 = 1",
		"sr_check_user = 'lookup'", "sr_check_period = 0", "failover_on_backend_error = off",
		"pcp_listen_addresses = ''", fmt.Sprintf("pcp_port = %d", pgtest.FreePort(t).Number), "pcp_socket_dir = '{dir}'",
		"pid_file_name = '{dir}/pid'", "work_dir = '{dir}'", "port {port}",
	}, "\n")
}
